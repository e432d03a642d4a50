"""Looks for the causes of an unhealthy etcd quorum.

This module checks the links between the etcd members, their machines, their certificates, and recent changes to the
member list.

The limits for a link follow from etcd's two timers. The etcd leader sends a heartbeat to each member once per heartbeat
interval. If a member receives nothing for a whole election timeout, the member starts an election.

- Round-trip time: etcd's documentation asks for at most a tenth of the election timeout.
- Loss: TCP resends a lost packet after 0.2, 0.6 and 1.4 s. Three losses in a row therefore exceed the default election
  timeout of 1 s, and cause an election.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from vagus_controller.config import QualityConfig
from vagus_controller.core.detect.certificates.detector import find_expiring
from vagus_controller.core.detect.certificates.facts import ExpiringCertificate, ExpiryStage
from vagus_controller.core.detect.liveness.evidence import UNANSWERED, reply_age
from vagus_controller.core.detect.quorum.facts import (
    MAX_LOSS,
    Absence,
    Alarm,
    BlamedLink,
    EtcdFinding,
    EtcdTimers,
    ImpairedLink,
    MemberChange,
    MissingVoter,
    PastChange,
    QuorumCauses,
    Split,
    StarvedMember,
    Stranger,
    Unmoved,
    Unnamed,
    Voter,
)
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.fleet.connection import RELAYED
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.models.records import Severity
from vagus_protocol.health import is_waiting_for_disk
from vagus_protocol.messages import Certificate, Etcd, EtcdMember, LinkState, System
from vagus_protocol.metrics import MEMORY_USED, memory_used
from vagus_protocol.tailscale import is_tailscale_address
from vagus_protocol.usability import ALIVE

# Disk latency in seconds at which an etcd write takes longer than a heartbeat. etcd's own warnings use this limit.
_DISK_S: Final = 0.1
_TASKS_PER_CORE: Final = 4.0
_PSI: Final = 0.6
# A disk counts as full when this fraction of it is used. etcd exits when it cannot write its log.
_DISK_FULL: Final = 0.99
_URGENT_S: Final = 2 * 86_400.0
_REMEMBER_S: Final = 3600.0
_MAX_CHANGES: Final = 20

_ETCD_DEFAULTS: Final = EtcdTimers(0.1, 1.0)
# The default timers of the etcd in k3s and RKE2, which are longer than etcd's own defaults. Such a cluster can be
# recognised by its member names: each is a host name followed by eight hex digits.
_K3S_DEFAULTS: Final = EtcdTimers(0.5, 5.0)
_K3S_NAME: Final = re.compile(r".+-[0-9a-f]{8}")


def effective_timers(
    settings: QualityConfig, listed: Iterable[EtcdMember] = (), reported: EtcdTimers | None = None
) -> EtcdTimers:
    """Return the etcd timers that apply to the cluster.

    If the operator configured timers that differ from etcd's defaults, return the configured timers. Otherwise return
    the timers that the agents found (`reported`). If the agents found none, return the defaults of k3s or of etcd,
    depending on the member names.
    """
    configured = EtcdTimers(settings.etcd_heartbeat_s, settings.etcd_election_s)
    if configured != _ETCD_DEFAULTS:
        return configured
    return reported or (_K3S_DEFAULTS if is_k3s(listed) else configured)


def is_k3s(listed: Iterable[EtcdMember]) -> bool:
    # A member that was added and has not started yet has no name.
    names = [member.name for member in listed if member.name]
    return bool(names) and all(map(_K3S_NAME.fullmatch, names))


def k3s_node(member: EtcdMember) -> str:
    """Return the name of the Kubernetes Node that k3s has named the member after, or "" for any other member."""
    return member.name.rpartition("-")[0] if _K3S_NAME.fullmatch(member.name) else ""


def reported_timers(members: Iterable[Etcd]) -> list[EtcdTimers]:
    """Return each member's timers. Skip the members whose agent found neither of the two timers."""
    return [
        EtcdTimers(member.heartbeat_s or _ETCD_DEFAULTS.heartbeat_s, member.election_s or _ETCD_DEFAULTS.election_s)
        for member in members
        if member.heartbeat_s or member.election_s
    ]


def slowest_timers(settings: QualityConfig, listed: Iterable[EtcdMember], reported: Iterable[EtcdTimers]) -> EtcdTimers:
    """Return the timers of the member that has the longest election timeout.

    That member determines how long an election can take.
    """
    return effective_timers(settings, listed, max(reported, key=lambda each: each.election_s, default=None))


# --- Causes of quorum problems ---------------------------------------------------------------------------------------


def find_causes(fleet: Fleet, voters: Sequence[Voter], timers: EtcdTimers, now: float) -> QuorumCauses:
    nodes = sorted({voter.node for voter in voters if voter.node is not None})
    absent = [voter for voter in voters if voter.condition in ("failing", "unheard")]
    return QuorumCauses(
        blamed=tuple(find_blamed_links(fleet, nodes, timers, now)),
        starved=tuple(find_starved_members(fleet, nodes, now)),
        missing=tuple(_diagnose_missing(fleet, voter, voter.node, now) for voter in absent if voter.node is not None),
        impaired=tuple(find_impaired_links(fleet, nodes, now)),
    )


def find_blamed_links(fleet: Fleet, nodes: list[str], timers: EtcdTimers, now: float) -> list[BlamedLink]:
    """Return the links between etcd members that are too slow or too lossy for etcd's timers, worst first.

    Links that carry no traffic now are skipped.
    """
    scored = []
    for a, b, path in _paths(fleet, nodes):
        ends = [
            seen for node, peer in ((a, b), (b, a)) if (seen := fleet.current_link(node, peer, path, now)) is not None
        ]
        if not ends or not _is_in_use(fleet, (a, b), path, ends):
            continue
        rtt_s = max((end.link.rtt_s or 0.0 for end in ends), default=0.0)
        loss = max((end.link.loss_60s or 0.0 for end in ends if end.link.loss_10s), default=0.0)
        slow, lossy = rtt_s > timers.max_rtt_s, loss >= MAX_LOSS
        if slow or lossy:
            relayed = any(end.link.relay in RELAYED for end in ends)
            blamed = BlamedLink(LinkId((a, b), path), rtt_s if slow else None, loss if lossy else None, relayed)
            scored.append((rtt_s / timers.max_rtt_s + loss / MAX_LOSS, blamed))
    return [blamed for _, blamed in sorted(scored, key=lambda each: (-each[0], each[1].subject))]


def find_impaired_links(fleet: Fleet, nodes: list[str], now: float) -> list[ImpairedLink]:
    """Return the links between etcd members that are relayed or not up.

    A report from one end is enough. Each link is listed only once.
    """
    links = []
    for a, b, path in _paths(fleet, nodes):
        for node, peer in ((a, b), (b, a)):
            seen = fleet.current_link(node, peer, path, now)
            if seen is None:
                continue
            link = seen.link
            relayed = link.relay in RELAYED and link.state is not LinkState.DOWN
            if relayed or link.state not in (LinkState.UP, LinkState.UNKNOWN):
                links.append(ImpairedLink(LinkId((a, b), path), node, link, relayed))
                break
    return links


def find_starved_members(fleet: Fleet, nodes: list[str], now: float) -> list[StarvedMember]:
    """Return the members whose machine slows etcd down through a slow disk, CPU load or low memory."""
    findings = []
    for name in nodes:
        system = _system(fleet, name, now)
        if system is None:
            continue
        latencies = ((max(disk.await_s or 0.0, disk.stall_s or 0.0), disk.device) for disk in system.disk_io)
        latency_s, device = max(latencies, default=(0.0, ""))
        if latency_s >= _DISK_S:
            findings.append(StarvedMember(name, "disk", latency_s, device))
        elif system.psi_io is not None and (system.psi_io.full or 0.0) >= _PSI and is_waiting_for_disk(system):
            findings.append(StarvedMember(name, "pressure", system.psi_io.full or 0.0))
        tasks = ((system.runnable or 0) + (system.blocked or 0)) / system.cores
        if tasks >= _TASKS_PER_CORE:
            findings.append(StarvedMember(name, "cpu", tasks))
        if (used := memory_used(system) or 0.0) >= MEMORY_USED:
            findings.append(StarvedMember(name, "memory", used))
    return findings


def _paths(fleet: Fleet, nodes: list[str]) -> Iterable[tuple[str, str, str]]:
    for index, a in enumerate(nodes):
        for b in nodes[index + 1 :]:
            for path in fleet.paths_of((a, b)):
                yield a, b, path


def _is_in_use(fleet: Fleet, pair: tuple[str, str], path: str, ends: list[LinkSeen]) -> bool:
    """Return whether the pair's traffic uses `path`. If no end reports a path in use, assume the primary path."""
    if any(end.link.current for end in ends):
        return True
    reports = [
        fleet.link(node, peer, candidate) for node, peer in (pair, pair[::-1]) for candidate in fleet.paths_of(pair)
    ]
    return fleet.paths_of(pair)[0] == path and not any(seen is not None and seen.link.current for seen in reports)


# --- Missing members -------------------------------------------------------------------------------------------------


def _diagnose_missing(fleet: Fleet, voter: Voter, node: str, now: float) -> MissingVoter:
    alive: dict[str, None] = {}
    dead: dict[str, None] = {}
    for witness in fleet.fresh_watchers(node, now):
        for seen in witness.links_to(node):
            link = seen.link
            if link.state in ALIVE and reply_age(witness, seen, now) is not None:
                alive[link.path] = None
            elif link.state in UNANSWERED:
                dead[link.path] = None
    system = _system(fleet, node, now)
    full = next((disk.mount for disk in system.disks if disk.used >= _DISK_FULL), None) if system is not None else None
    return MissingVoter(voter, tuple(alive), tuple(path for path in dead if path not in alive), full)


def _system(fleet: Fleet, node: str, now: float) -> System | None:
    state = fleet.nodes.get(node)
    return state.report.system if state is not None and fleet.is_fresh(state, now) and state.report else None


def absence_reason(etcd: Etcd) -> Absence:
    """Return why an etcd member does not answer, according to its agent: "stuck", "stopped", or "" if unknown."""
    return "stuck" if etcd.fault == "late" else "stopped" if etcd.fault == "refused" else ""


# --- Problems that are independent of the quorum state ---------------------------------------------------------------


def finding_severity(finding: EtcdFinding) -> Severity:
    if isinstance(finding, ExpiringCertificate):
        urgent = finding.stage is not ExpiryStage.WRONG_CLOCK and finding.left_s < _URGENT_S
    else:
        urgent = isinstance(finding, Alarm | Stranger)
    return Severity.CRITICAL if urgent else Severity.WARNING


def find_pinned_addresses(
    fleet: Fleet, listed: Sequence[EtcdMember], paths: Mapping[str, str], node_of: Mapping[str, str]
) -> list[EtcdFinding]:
    """Return a finding if some etcd peer addresses cannot fail over, because they are reachable over only one path.

    `paths` maps the ID of each such member to the name of that path, and `node_of` maps member IDs to nodes. A member
    without an agent is skipped, because its address may become a service address when the agent is installed.
    """
    if len(listed) < 2:
        return []
    # An agent that stopped before the controller started has left only an offline message, which lists no addresses.
    announced = {
        name
        for name, state in fleet.nodes.items()
        if state.presence is not None and (state.presence.online or state.presence.paths)
    }
    listed = [member for member in listed if node_of.get(member.id) in announced]
    movable = {
        address for state in fleet.nodes.values() if state.presence is not None for address in state.presence.addresses
    }
    # Also recognise Tailscale addresses directly, because a member's path is known only if its agent has a link to it.
    tailscale_addresses = {
        address for member in listed for address in peer_hosts(member) if is_tailscale_address(address)
    } - movable
    used = (
        tailscale_addresses
        | {address for member in listed if member.id in paths for address in peer_hosts(member)} - movable
    )
    if not used:
        return []
    names = sorted({paths[member.id] for member in listed if member.id in paths})
    return [Unmoved(tuple(sorted(used)), () if used == tailscale_addresses else tuple(names))]


def peer_hosts(member: EtcdMember) -> list[str]:
    return [url.partition("//")[2].rpartition(":")[0].strip("[]") for url in member.peer_urls]


class MemberCertificates:
    """Remembers the last certificates that the agents read from their etcd members.

    A bad certificate can be the reason why a member is down. But if an agent starts while its member is down, the agent
    does not know the member's peer port, and cannot read the certificate. This class therefore keeps a member's server
    certificates until the member answers again.
    """

    def __init__(self) -> None:
        # The certificates by node, and then by their `role` and `where` fields. Each is stored with the time at which
        # the agent reported it.
        self._known: dict[str, dict[tuple[str, str], tuple[float, Certificate]]] = {}

    def check(self, node: str, etcd: Etcd, now: float) -> list[EtcdFinding]:
        previous = {} if etcd.answering else self._known.get(node, {})
        certificates = self._known[node] = {
            key: certificate for key, certificate in previous.items() if key[0] == "server"
        }
        certificates |= {(certificate.role, certificate.where): (now, certificate) for certificate in etcd.certificates}
        findings: list[EtcdFinding] = []
        for at, certificate in certificates.values():
            findings += find_expiring("etcd", node, [certificate], now - at)
            if certificate.missing:
                findings.append(Unnamed(node, certificate.where, certificate.missing))
        return findings


def find_splits(follows: dict[tuple[int, str], list[str]], name_of: Callable[[str], str]) -> list[Split]:
    """Return the groups of members that follow different leaders, or [] if they all agree.

    `follows` maps each (term, leader ID) to the members that follow it.
    """
    if len({leader for _, leader in follows}) < 2:
        return []
    return [Split(term, name_of(leader), tuple(names)) for (term, leader), names in sorted(follows.items())]


# --- Membership changes ----------------------------------------------------------------------------------------------


class MembershipLog:
    """Remembers the changes to etcd's member list for an hour.

    `pending` holds the changes that the controller has not yet reported as events.
    """

    def __init__(self) -> None:
        self.pending: list[MemberChange] = []
        self._members: dict[str, EtcdMember] | None = None
        self._history: deque[tuple[float, MemberChange]] = deque(maxlen=_MAX_CHANGES)

    def observe(self, members: Iterable[EtcdMember], name_of: Callable[[str], str], now: float) -> None:
        """Compare the member list with the previous one, and record the differences.

        `members` must come from a member that is part of a quorum. `name_of` maps a member ID to its node, even for a
        removed member.
        """
        previous, self._members = self._members, {member.id: member for member in members}
        if previous is None:
            return
        added = [member for member in self._members.values() if member.id not in previous]
        removed = [member for member in previous.values() if member.id not in self._members]
        for member in added:
            name = name_of(member.id)
            replaced = next((old for old in removed if member.name and old.name == member.name), None)
            replaced = replaced or next((old for old in removed if set(old.peer_urls) & set(member.peer_urls)), None)
            if replaced is not None:
                removed.remove(replaced)
                self._record(MemberChange("replaced", name, member.id, replaced.id), now)
            else:
                self._record(MemberChange("learner" if member.learner else "member", name, member.id), now)
        for member in removed:
            self._record(MemberChange("removed", name_of(member.id), member.id), now)
        for member in self._members.values():
            if member.id in previous and previous[member.id].learner and not member.learner:
                self._record(MemberChange("promoted", name_of(member.id), member.id), now)

    def recent(self, now: float) -> list[PastChange]:
        return [PastChange(change, now - at) for at, change in self._history if now - at < _REMEMBER_S]

    def _record(self, change: MemberChange, now: float) -> None:
        self._history.append((now, change))
        self.pending.append(change)
