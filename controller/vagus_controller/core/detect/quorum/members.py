"""Finds the causes of an unhealthy etcd quorum in the members' links, machines, certificates and membership changes.

Links are measured against etcd's own timers. The leader sends a heartbeat every interval, and a member that receives
nothing for an election timeout starts an election. etcd's documentation asks for a round trip of at most a tenth of
that timeout. TCP retransmits after 0.2, 0.6 and 1.4 s, so three consecutive losses cause an election.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Final

from vagus_controller.config import Quality
from vagus_controller.core.detect.certificates.detector import expiring
from vagus_controller.core.detect.certificates.facts import Expiring, Stage
from vagus_controller.core.detect.liveness.detector import UNANSWERED, answered
from vagus_controller.core.detect.quorum.etcd_errors import Phrase
from vagus_controller.core.detect.quorum.facts import (
    LOSS,
    Absence,
    Alarm,
    Attention,
    Blamed,
    Causes,
    Impaired,
    MemberChange,
    Missing,
    PastChange,
    Split,
    Starved,
    Stranger,
    Timers,
    Unmoved,
    Unnamed,
    Voter,
)
from vagus_controller.core.fleet.connection import RELAYED
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Certificate, Etcd, EtcdMember, LinkState, System
from vagus_protocol.metrics import MEMORY_USED, memory_used
from vagus_protocol.usability import ALIVE

# Disk latency in seconds at which an etcd write takes longer than a heartbeat. etcd's own warnings use this limit.
_DISK_S: Final = 0.1
_TASKS_PER_CORE: Final = 4.0
_PSI: Final = 0.6
# Usage at which a disk counts as full. etcd exits when it cannot write its log.
_FULL: Final = 0.99
_URGENT_S: Final = 2 * 86_400.0
_REMEMBER_S: Final = 3600.0
_MOST_CHANGES: Final = 20

_ETCDS: Final = Timers(0.1, 1.0)
# k3s and RKE2 use longer timers than etcd's defaults. They name each member after its host plus eight hex digits.
_K3S: Final = Timers(0.5, 5.0)
_K3S_NAME: Final = re.compile(r".+-[0-9a-f]{8}")


def timers(settings: Quality, listed: Iterable[EtcdMember] = (), told: Timers | None = None) -> Timers:
    """Return the etcd timers that apply to the cluster.

    Configured values take precedence. If they equal etcd's defaults, use the timers that the agents found (`told`), or
    k3s's timers if the member names indicate k3s.
    """
    configured, names = Timers(settings.etcd_heartbeat_s, settings.etcd_election_s), [each.name for each in listed]
    # A member that was added and has not started yet has no name.
    names = list(filter(None, names))
    if configured != _ETCDS:
        return configured
    return told or (_K3S if names and all(map(_K3S_NAME.fullmatch, names)) else configured)


def reported_timers(members: Iterable[Etcd]) -> list[Timers]:
    """Return the timers of every member whose agent has found any."""
    return [
        Timers(each.heartbeat_s or _ETCDS.heartbeat_s, each.election_s or _ETCDS.election_s)
        for each in members
        if each.heartbeat_s or each.election_s
    ]


def slowest_timers(settings: Quality, listed: Iterable[EtcdMember], reported: Iterable[Timers]) -> Timers:
    """Return the timers that bound an election: the member with the longest timeout may be the one that starts it."""
    return timers(settings, listed, max(reported, key=lambda each: each.election_s, default=None))


# --- Causes of quorum trouble ----------------------------------------------------------------------------------------


def causes(fleet: Fleet, voters: Sequence[Voter], timers: Timers, now: float) -> Causes:
    nodes = sorted({each.node for each in voters if each.node is not None})
    absent = [each for each in voters if each.standing in ("failing", "unheard")]
    return Causes(
        blamed=tuple(unbearable(fleet, nodes, timers, now)),
        starved=tuple(starved(fleet, nodes, now)),
        missing=tuple(_missing(fleet, each, each.node, now) for each in absent if each.node is not None),
        impaired=tuple(impaired(fleet, nodes, now)),
    )


def unbearable(fleet: Fleet, nodes: list[str], timers: Timers, now: float) -> list[Blamed]:
    """Return the member links in use whose round-trip time or loss is too high for etcd's timers, worst first."""
    found = []
    for a, b, path in _paths(fleet, nodes):
        ends = [seen for node, peer in ((a, b), (b, a)) if (seen := fleet.believed(node, peer, path, now)) is not None]
        if not ends or not _carries(fleet, (a, b), path, ends):
            continue
        trip = max((end.link.rtt_s or 0.0 for end in ends), default=0.0)
        loss = max((end.link.loss_60s or 0.0 for end in ends if end.link.loss_10s), default=0.0)
        slow, lossy = trip > timers.round_trip_s, loss >= LOSS
        if slow or lossy:
            relayed = any(end.link.relay in RELAYED for end in ends)
            blamed = Blamed(f"{a}--{b}/{path}", trip if slow else None, loss if lossy else None, relayed)
            found.append((trip / timers.round_trip_s + loss / LOSS, blamed))
    return [blamed for _, blamed in sorted(found, key=lambda each: (-each[0], each[1].subject))]


def impaired(fleet: Fleet, nodes: list[str], now: float) -> list[Impaired]:
    """Return the links between etcd members that an end reports as relayed or not up, one per pair and path."""
    found = []
    for a, b, path in _paths(fleet, nodes):
        for node, peer in ((a, b), (b, a)):
            seen = fleet.believed(node, peer, path, now)
            if seen is None:
                continue
            link = seen.link
            relayed = link.relay in RELAYED and link.state is not LinkState.DOWN
            if relayed or link.state not in (LinkState.UP, LinkState.UNKNOWN):
                found.append(Impaired(f"{a}--{b}/{path}", node, link, relayed))
                break
    return found


def starved(fleet: Fleet, nodes: list[str], now: float) -> list[Starved]:
    """Return the members whose machine slows etcd down through a slow disk, CPU load or low memory."""
    found = []
    for name in nodes:
        system = _system(fleet, name, now)
        if system is None:
            continue
        slow = max(
            (disk for disk in system.disk_io if disk.await_s), key=lambda disk: disk.await_s or 0.0, default=None
        )
        if slow is not None and (slow.await_s or 0.0) >= _DISK_S:
            found.append(Starved(name, "disk", slow.await_s or 0.0, slow.device))
        elif system.psi_io is not None and (system.psi_io.full or 0.0) >= _PSI:
            found.append(Starved(name, "pressure", system.psi_io.full or 0.0))
        tasks = ((system.runnable or 0) + (system.blocked or 0)) / system.cores
        if tasks >= _TASKS_PER_CORE:
            found.append(Starved(name, "cpu", tasks))
        if (used := memory_used(system) or 0.0) >= MEMORY_USED:
            found.append(Starved(name, "memory", used))
    return found


def _paths(fleet: Fleet, nodes: list[str]) -> Iterable[tuple[str, str, str]]:
    for index, a in enumerate(nodes):
        for b in nodes[index + 1 :]:
            for path in fleet.paths_of((a, b)):
                yield a, b, path


def _carries(fleet: Fleet, pair: tuple[str, str], path: str, ends: list[LinkSeen]) -> bool:
    """Return whether the pair's traffic uses `path`. If no end reports a path in use, assume the primary path."""
    if any(end.link.current for end in ends):
        return True
    every = [fleet.link(node, peer, each) for node, peer in (pair, pair[::-1]) for each in fleet.paths_of(pair)]
    return fleet.paths_of(pair)[0] == path and not any(seen is not None and seen.link.current for seen in every)


# --- Missing members -------------------------------------------------------------------------------------------------


def _missing(fleet: Fleet, voter: Voter, node: str, now: float) -> Missing:
    alive: dict[str, None] = {}
    dead: dict[str, None] = {}
    for witness in fleet.fresh_watchers(node, now):
        for seen in witness.links_to(node):
            link = seen.link
            if link.state in ALIVE and answered(witness, seen, now) is not None:
                alive[link.path] = None
            elif link.state in UNANSWERED:
                dead[link.path] = None
    system = _system(fleet, node, now)
    full = next((disk.mount for disk in system.disks if disk.used >= _FULL), None) if system is not None else None
    return Missing(voter, tuple(alive), tuple(path for path in dead if path not in alive), full)


def _system(fleet: Fleet, node: str, now: float) -> System | None:
    state = fleet.nodes.get(node)
    return state.report.system if state is not None and fleet.is_fresh(state, now) and state.report else None


def absence(etcd: Etcd) -> Absence:
    """Return why an etcd member does not answer, according to its agent: "stuck", "stopped", or "" if unknown."""
    if etcd.fault:
        return "stuck" if etcd.fault == "late" else "stopped" if etcd.fault == "refused" else ""
    return _absence_in_words(etcd.reason)


def _absence_in_words(reason: str) -> Absence:
    """Derive why a member does not answer from the error text, because release 0.1 agents send no code."""
    if Phrase.NO_ANSWER in reason or "frozen" in reason:
        return "stuck"
    return "stopped" if Phrase.REFUSED in reason or Phrase.CONNECTION_REFUSED in reason else ""


# --- Problems that are independent of the quorum state ---------------------------------------------------------------


def severity(found: Attention) -> Severity:
    if isinstance(found, Expiring):
        urgent = found.stage is not Stage.WRONG_CLOCK and found.left_s < _URGENT_S
    else:
        urgent = isinstance(found, Alarm | Stranger)
    return Severity.CRITICAL if urgent else Severity.WARNING


# The networks from which Tailscale assigns node addresses. By default, a failover does not move these addresses.
_TAILSCALES: Final = (ip_network("100.64.0.0/10"), ip_network("fd7a:115c:a1e0::/48"))


def unmoved(fleet: Fleet, listed: Sequence[EtcdMember], paths: Mapping[str, str]) -> list[Attention]:
    """Return a finding if etcd members use peer addresses that only one path carries, and so cannot fail over.

    `paths` maps a member's ID to the only path that carries its address.
    """
    moved = {each for state in fleet.nodes.values() if state.presence is not None for each in state.presence.addresses}
    # Also recognise Tailscale addresses directly, because release 0.1 agents do not report a member's path.
    tailscales = {each for member in listed for each in hosts(member) if is_tailscales(each)} - moved
    used = tailscales | {each for member in listed if member.id in paths for each in hosts(member)} - moved
    if not used or len(listed) < 2:
        return []
    names = sorted({paths[member.id] for member in listed if member.id in paths})
    return [Unmoved(tuple(sorted(used)), () if used == tailscales else tuple(names))]


def needs_service_address(fleet: Fleet, listed: Sequence[EtcdMember], found: Unnamed) -> bool:
    """Return whether a member's certificate must include the node's service address.

    Call this only if all members' addresses can fail over. Agents before release 0.4 report the address as missing even
    if the members communicate only over a LAN.
    """
    used = {each for member in listed for each in hosts(member)}
    if not used or not _is_address(found.where.rpartition(":")[0].strip("[]")):
        return True
    service = {each for state in fleet.nodes.values() if state.presence for each in state.presence.addresses}
    return not used.isdisjoint({found.address, *(each.partition("/")[0] for each in service)})


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def hosts(member: EtcdMember) -> list[str]:
    return [url.partition("//")[2].rpartition(":")[0].strip("[]") for url in member.peer_urls]


def is_tailscales(host: str) -> bool:
    """Return whether `host` is a Tailscale IP address. A host name gives False, because the core cannot resolve it."""
    try:
        return any(ip_address(host) in network for network in _TAILSCALES)
    except ValueError:
        return False


class MemberCertificates:
    """Remembers the certificates that each etcd member's agent last read.

    An agent that starts while its member is down does not know the peer port, so it cannot read the certificate that
    may be the cause. Known server certificates are therefore kept until the member answers again.
    """

    def __init__(self) -> None:
        # Maps each node, and then (role, where), to the time of the report and the certificate.
        self._known: dict[str, dict[tuple[str, str], tuple[float, Certificate]]] = {}

    def check(self, node: str, etcd: Etcd, now: float) -> list[Attention]:
        before = {} if etcd.answering else self._known.get(node, {})
        known = self._known[node] = {key: each for key, each in before.items() if key[0] == "server"}
        known |= {(each.role, each.where): (now, each) for each in etcd.certificates}
        found: list[Attention] = []
        for at, each in known.values():
            found += expiring("etcd", node, [each], now - at)
            if each.missing:
                found.append(Unnamed(node, each.where, each.missing))
        return found


def splits(follows: dict[tuple[int, str], list[str]], name_of: Callable[[str], str]) -> list[Split]:
    """Return the groups of members that follow different leaders, or [] if they all agree.

    `follows` maps each (term, leader ID) to the members that follow it.
    """
    if len({leader for _, leader in follows}) < 2:
        return []
    return [Split(term, name_of(leader), tuple(names)) for (term, leader), names in sorted(follows.items())]


# --- Membership changes ----------------------------------------------------------------------------------------------


class Changes:
    """Tracks changes to etcd's member list for an hour. `news` holds the changes that have not been reported yet."""

    def __init__(self) -> None:
        self.news: list[MemberChange] = []
        self._known: dict[str, EtcdMember] | None = None
        self._told: deque[tuple[float, MemberChange]] = deque(maxlen=_MOST_CHANGES)

    def observe(self, members: Iterable[EtcdMember], name_of: Callable[[str], str], now: float) -> None:
        """Compare the member list with the previous one, and record the differences.

        `members` must come from a member that is part of a quorum. `name_of` maps a member ID to its node, even for a
        removed member.
        """
        before, self._known = self._known, {member.id: member for member in members}
        if before is None:
            return
        came = [member for member in self._known.values() if member.id not in before]
        gone = [member for member in before.values() if member.id not in self._known]
        for member in came:
            name = name_of(member.id)
            again = next((old for old in gone if member.name and old.name == member.name), None)
            again = again or next((old for old in gone if set(old.peer_urls) & set(member.peer_urls)), None)
            if again is not None:
                gone.remove(again)
                self._tell(MemberChange("replaced", name, member.id, again.id), now)
            else:
                self._tell(MemberChange("learner" if member.learner else "member", name, member.id), now)
        for member in gone:
            self._tell(MemberChange("removed", name_of(member.id), member.id), now)
        for member in self._known.values():
            if member.id in before and before[member.id].learner and not member.learner:
                self._tell(MemberChange("promoted", name_of(member.id), member.id), now)

    def recent(self, now: float) -> list[PastChange]:
        return [PastChange(change, now - at) for at, change in self._told if now - at < _REMEMBER_S]

    def _tell(self, change: MemberChange, now: float) -> None:
        self._told.append((now, change))
        self.news.append(change)
