"""Tests TCP ports in the background, and answers the peers' questions about this node's ports.

A move never waits for these tests.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from ipaddress import ip_address
from math import inf
from time import monotonic
from typing import Final

import msgspec

from vagus_agent.base.component import Component
from vagus_agent.base.kernel import tcp_sockets
from vagus_agent.base.kernel.host import command_output, is_tunnel
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Config, Peer
from vagus_agent.failover.access.service import AccessService
from vagus_agent.failover.ports import findings, firewall, syn, usage
from vagus_agent.failover.ports.findings import PortBlock
from vagus_agent.failover.ports.proof import (
    SPACING_S,
    PathHealth,
    PeerPathHealth,
    PortTarget,
    PortVerifier,
    SavedPort,
    Syn,
    SynOutcome,
)
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.overlay.policy import TCP
from vagus_protocol.messages import Etcd, LinkState
from vagus_protocol.path_names import path_label
from vagus_protocol.ports import NO_ACCESS_RULES, Answer, Firewall, Lockouts, Query, TrafficAnswer, TrafficQuery
from vagus_protocol.schemas import prepared
from vagus_runtime import threads
from vagus_runtime.json_file import JsonFile

log = logging.getLogger("vagus")

# Seconds to wait for a reply, in addition to two round trips.
_TIMEOUT_S: Final = 0.8
# Seconds to wait for the reply to a report of blocked ports. The peer may have to run nft first.
_REPORT_TIMEOUT_S: Final = 2.0
_REPORT_TRIES: Final = 3
# While ports are blocked, this node repeats its report to the peer at this interval, in seconds. The peer forgets the
# blocked ports after three intervals without a report.
_REPORT_S: Final = 60.0
_RULES_CACHE_S: Final = 50.0


@dataclass(slots=True)
class _PeerPorts:
    """The port test state for one peer. All mappings are keyed by path."""

    settings: Peer
    verifier: PortVerifier
    # `blocks` holds the peer's ports that we found blocked. `reported` holds the results that we last sent to the peer,
    # and when we sent them.
    blocks: dict[str, list[PortBlock]] = field(default_factory=dict)
    reported: dict[str, tuple[dict[PortTarget, SynOutcome], float]] = field(default_factory=dict)
    # The blocked ports that the peer found on this node, and when each finding expires.
    inbound: dict[str, tuple[PortBlock, float]] = field(default_factory=dict)


class PortService(Component):
    """Runs the port tests for all peers.

    `links` maps each peer to its links. `carriers()` maps each peer to the path that carries its traffic.
    """

    def __init__(
        self,
        config: Config,
        links: Mapping[str, Sequence[LinkMonitor]],
        carriers: Callable[[], Mapping[str, str]],
        sockets: ProbeSockets,
        access: AccessService,
        etcd: Callable[[], Etcd | None],
    ) -> None:
        self._etcd = etcd
        self._config = config
        self._links = links
        self._carriers = carriers
        self._sockets = sockets
        self._access = access
        self._peers: dict[str, _PeerPorts] = {}
        self._file = JsonFile(config.state_dir, "ports.json", dict[str, list[SavedPort]])
        self._permitted = True
        self._tasks: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._queries: dict[tuple[str, int], asyncio.Future[Answer]] = {}
        self._firewalls = _FirewallCache()
        self._scan_lock = asyncio.Lock()
        self.scan_timer, self._test_timer = JobTimer(), JobTimer()
        self.open_connections: set[PortTarget] = set()
        # Not all messages from a peer's agent are about a port. This callback receives the other queries and answers.
        self.on_traffic_message: Callable[[str, TrafficQuery | TrafficAnswer], None] = lambda _peer, _message: None

    def reconfigure(self, config: Config) -> None:
        self._config = config
        previous, self._peers = self._peers, {}
        for settings in config.peers:
            peer = previous.get(settings.name)
            if peer is None or peer.settings.addresses != settings.addresses:
                peer = _PeerPorts(settings, PortVerifier((), monotonic()))
            self._peers[settings.name] = peer
            self._mark_links(settings.name)

    def set_frugal(self, *, frugal: bool) -> None:
        self.scan_timer.limit(periods.WITHOUT_PEERS if frugal else periods.UNLIMITED)

    def _mark_links(self, name: str) -> None:
        for link in self._links.get(name, ()):
            link.blocked_ports = _port_numbers(self._peers[name].verifier.blocked(link.path))

    def retest(self, peer: str, path: str) -> None:
        if peer in self._peers:
            self._peers[peer].verifier.retest(path)
            self._test_timer.hurry()

    def refused(self, peer: str) -> tuple[int, ...]:
        """Return the peer's ports that this node uses, and that the tailnet's access rules close."""
        return _port_numbers(self._peers[peer].verifier.refused()) if peer in self._peers else ()

    def obstacles(self, link: LinkMonitor) -> list[Obstacle]:
        peer = self._peers.get(link.peer)
        if peer is None or not _is_alive(link):
            return []
        found = [findings.blocked(block) for block in peer.blocks.get(link.path, ())]
        if filtered := peer.verifier.filtered():
            found.append(findings.unreachable(link.peer, _port_numbers(filtered)))
        return found

    def blocked(self) -> tuple[tuple[str, str, Obstacle], ...]:
        """Return a (peer, path, obstacle) entry for each link with ports blocked in either direction."""
        blocked: list[tuple[str, str, Obstacle]] = []
        for name, peer in self._peers.items():
            for link in filter(_is_alive, self._links[name]):
                blocked += [(name, link.path, obstacle) for obstacle in self.obstacles(link)]
                if (inbound := peer.inbound.get(link.path)) and monotonic() < inbound[1]:
                    blocked.append((name, link.path, findings.blocked(inbound[0])))
        return tuple(blocked)

    def notes(self) -> tuple[Obstacle, ...]:
        """Return the reasons why ports cannot be tested, for `vagus-agent doctor`."""
        return () if self._permitted else (findings.unprivileged(),)

    # --- background loops --------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the port tests until cancelled."""
        self._permitted = syn.is_permitted()
        stored = await threads.run("ports", self._file.load) if self._permitted else {}
        self.reconfigure(self._config)
        for name, peer in self._peers.items():
            valid = [saved for saved in stored.get(name, ()) if self._steered_targets(peer, [saved.target])]
            peer.verifier = PortVerifier(valid, monotonic())
            self._mark_links(name)
        async with asyncio.TaskGroup() as self._group:
            self._sockets.on_enclosed = self._on_message
            try:
                if not self._permitted:
                    log.info("%s", findings.unprivileged())
                    await asyncio.Event().wait()
                self._group.create_task(self._scan_loop())
                self._group.create_task(self._save_loop())
                while True:
                    for name, peer in self._peers.items():
                        if (peer.verifier.in_use or peer.reported) and name not in self._access.locked_out:
                            self._start_job(name, "prove", partial(self._test_ports, peer))
                    await self._test_timer.wait(periods.PORT_TESTS)
            finally:
                self._sockets.on_enclosed = None

    def _start_job(self, peer: str, job: str, work: Callable[[], Coroutine[None, None, None]]) -> None:
        """Start a background job for a peer, unless the same job is still running."""
        if (peer, job) not in self._tasks:
            task = self._tasks[peer, job] = self._group.create_task(work())
            task.add_done_callback(lambda _: self._tasks.pop((peer, job)))

    async def _scan_loop(self) -> None:
        while True:
            wanted = await usage.configured_targets(self._config, self._etcd())
            tried: set[PortTarget] = set()
            try:
                made, tried, self.open_connections = await threads.run("ports", usage.connections)
                wanted += sorted(made)
            except OSError as error:
                log.debug("cannot list TCP connections: %s", error)
            for name, current in self._carriers().items():
                # `tried` holds the ports to which applications on this node try to connect without success. Test these
                # ports only while traffic is on a backup path. On the primary path, access rules may block a port on
                # purpose, and a failed test could cause a failover that bypasses those rules.
                attempts = sorted(tried) if current != self._links[name][0].path else []
                peer = self._peers[name]
                peer.verifier.set_targets(self._steered_targets(peer, wanted + attempts), current, monotonic())
            self._test_timer.hurry(0.0)
            await self.scan_timer.wait(periods.PORT_SCAN)

    def _steered_targets(self, peer: _PeerPorts, targets: Iterable[PortTarget]) -> list[PortTarget]:
        """Return the `targets` that connect this node's service addresses to the peer's service addresses.

        vagus moves only traffic between service addresses, so the other targets need no test.
        """
        own_addresses, peer_addresses = set(map(str, self._config.addresses)), set(map(str, peer.settings.addresses))
        return [
            target
            for target in targets
            if target.address in peer_addresses and target.source in own_addresses and 0 < target.port < 1 << 16
        ]

    async def _save_loop(self) -> None:
        while True:
            await ticks.sleep(periods.PORT_SAVE_S)
            content = {name: peer.verifier.to_saved() for name, peer in self._peers.items() if peer.verifier.in_use}
            # Ignore write errors here. The code that saves state.json already reports an unwritable disk.
            with suppress(OSError):
                await self._file.save_in_thread(content)

    # --- probing -----------------------------------------------------------------------------------------------------

    async def _test_ports(self, peer: _PeerPorts) -> None:
        name = peer.settings.name
        paths = self._paths(name)
        for path in peer.verifier.awaited_paths(paths):
            self._sockets.probe_soon(name, path)
            self._test_timer.hurry()
        if (probe := peer.verifier.next_syn(paths, monotonic())) is not None:
            # The next SYN may be due as soon as the pause between two SYNs is over.
            self._test_timer.hurry(SPACING_S + periods.PORT_TESTS.calm_s)
            timeout_s = _TIMEOUT_S + 2 * max(link.round_trip.smoothed or 0.0 for link in self._links[name])
            outcome = answer = None
            with suppress(OSError):
                outcome = await syn.probe(probe.target, self._interface(probe.path), timeout_s)
            if outcome not in (None, SynOutcome.OPEN):
                answer = await self._query(name, probe, None, timeout_s)
            peer.verifier.record(probe, outcome, answer, self._paths(name), monotonic())
        for path in filter(paths.is_alive, paths.health):
            before, reported_at = peer.reported.get(path, ({}, inf))
            if (blocked := peer.verifier.blocked(path)) != before or monotonic() - reported_at >= _REPORT_S:
                await self._report(peer, path, blocked, next(iter(blocked or before)))

    def _paths(self, peer: str) -> PeerPathHealth:
        metered, now = {path.name: path.metered for path in self._config.paths}, monotonic()
        health = {
            link.path: PathHealth(_is_alive(link), link.last_reply or 0.0, bool(link.loss(now, 60)), metered[link.path])
            for link in self._links.get(peer, ())
        }
        is_resting = any(link.sleep.is_resting(now) for link in self._links.get(peer, ()))
        return PeerPathHealth(health, self._carriers().get(peer, ""), is_resting)

    def _interface(self, path: str) -> str:
        return next(candidate.interface for candidate in self._config.paths if candidate.name == path)

    async def _report(
        self, peer: _PeerPorts, path: str, blocked: dict[PortTarget, SynOutcome], example: PortTarget
    ) -> None:
        """Report blocked ports to the peer, then record and log them.

        The report to the peer comes first, because the peer's answer identifies the peer's firewall. The first
        notification to the operator can then include the firewall's name.
        """
        name, interface, before = peer.settings.name, self._interface(path), peer.blocks.get(path, [])
        blocked_locally = [target for target, outcome in blocked.items() if outcome is SynOutcome.DENIED]
        blocked_remotely = [target for target in blocked if target not in blocked_locally]
        for _ in range(_REPORT_TRIES):
            if answer := await self._query(
                name, Syn(example, path), _port_numbers(blocked_remotely), _REPORT_TIMEOUT_S
            ):
                break
        block, blocks = partial(PortBlock, self._config.node, name, path), []
        if blocked_remotely:
            unknown = Firewall(interface=interface, tunnel=is_tunnel(interface))
            peer_firewall = (
                answer.firewall if answer else next((item.firewall for item in before if not item.outgoing), None)
            )
            blocks.append(
                block(
                    _port_numbers(blocked_remotely),
                    sorted({item.source for item in blocked_remotely}),
                    peer_firewall or unknown,
                )
            )
        if blocked_locally:
            own_firewall = await self._firewalls.find(
                interface, blocked_locally[0].address, _port_numbers(blocked_locally), "output"
            )
            blocks.append(
                block(
                    _port_numbers(blocked_locally),
                    sorted({item.address for item in blocked_locally}),
                    own_firewall,
                    outgoing=True,
                )
            )
        for new_block in blocks:
            if new_block not in before:
                log.warning("%s", findings.blocked(new_block))
        peer.blocks[path], peer.reported[path] = blocks, (blocked, monotonic())
        self._mark_links(name)
        if not blocked:
            del peer.reported[path]
            log.info("%s to %s: ports are no longer blocked", path_label(path), name)

    # --- messages between agents -------------------------------------------------------------------------------------

    async def _query(self, peer: str, probe: Syn, blocked: tuple[int, ...] | None, timeout_s: float) -> Answer | None:
        source, address, port = probe.target
        query = Query(id=secrets.randbits(48), source=source, address=address, port=port, blocked=blocked)
        answer = self._queries[peer, query.id] = asyncio.Future[Answer]()
        try:
            self._sockets.enclose(peer, probe.path, msgspec.json.encode(query))
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            return None
        finally:
            del self._queries[peer, query.id]

    def _on_message(self, peer: str, path: str, payload: bytes) -> None:
        try:
            message = msgspec.json.decode(
                payload, type=prepared(Query | Answer | TrafficQuery | TrafficAnswer | Lockouts)
            )
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return  # probably a message type from a newer release
        if isinstance(message, TrafficQuery | TrafficAnswer):
            self.on_traffic_message(peer, message)
        elif isinstance(message, Lockouts):
            self._access.lockouts.on_message(peer, path, message)
        elif isinstance(message, Query):
            self._start_job(peer, "answer", partial(self._answer_query, self._peers[peer], path, message))
        elif (waiting := self._queries.get((peer, message.id))) is not None and not waiting.done():
            waiting.set_result(message)

    async def _answer_query(self, peer: _PeerPorts, path: str, query: Query) -> None:
        name, own_firewall, interface = peer.settings.name, None, self._interface(path)
        # A rule may have just changed. The peer asks several times before it takes the port for blocked.
        self._access.read_soon()
        if query.blocked:
            if self._access.lacks_rules_on(interface):
                own_firewall = Firewall(kind=NO_ACCESS_RULES, interface=interface)
            else:
                own_firewall = await self._firewalls.find(interface, query.address, query.blocked, "input")
            sources = [str(item) for item in peer.settings.addresses if (item.version == 6) == (":" in query.address)]
            block = PortBlock(name, self._config.node, path, query.blocked, sources, own_firewall)
            peer.inbound[path] = block, monotonic() + 3 * _REPORT_S
        elif query.blocked is not None:
            peer.inbound.pop(path, None)
        with suppress(OSError):
            # Answer one query at a time. Listing the sockets needs a thread, and the systemd unit limits the number of
            # threads. Without the lock, queries from all peers at once could exceed that limit.
            async with self._scan_lock:
                listeners = await threads.run("ports", partial(tcp_sockets.listeners, query.address, query.port))
            answer = Answer(
                id=query.id,
                listening=bool(listeners),
                overloaded=any(item.overloaded for item in listeners),
                route=self._carriers().get(name, ""),
                firewall=own_firewall,
                refused=name in self._access.locked_out or self._is_refused(query),
            )
            self._sockets.enclose(name, path, msgspec.json.encode(answer))

    def _is_refused(self, query: Query) -> bool:
        policy = self._access.policy
        try:
            return policy is not None and not policy.admits(
                ip_address(query.source), ip_address(query.address), TCP, query.port
            )
        except ValueError:
            return False


class _FirewallCache:
    """Caches which of this node's firewalls blocks a port.

    The firewall rules are read only while a port is blocked. All peers share the cached result.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._cache: dict[tuple[object, ...], Firewall] = {}
        self._expires = -inf

    async def find(self, interface: str, address: str, ports: tuple[int, ...], hook: str) -> Firewall:
        key = interface, ":" in address, ports, hook
        async with self._lock:
            if monotonic() >= self._expires:
                self._cache, self._expires = {}, monotonic() + _RULES_CACHE_S
            if key not in self._cache:
                self._cache[key] = await threads.run("firewall", partial(read_firewall, *key))
            return self._cache[key]


def read_firewall(interface: str, ipv6: bool, ports: Collection[int], hook: str) -> Firewall:
    """Read this node's firewall rules and identify the firewall that blocks `ports`. This call blocks."""
    nft = command_output("nft", "-st", "list", "ruleset", keep=firewall.is_relevant)
    iptables = command_output("ip6tables-save" if ipv6 else "iptables-save", "-t", "filter", keep=firewall.is_relevant)
    found = firewall.identify(nft or (), iptables or (), interface, ports, hook, ipv6=ipv6)
    return msgspec.structs.replace(found, tunnel=is_tunnel(interface))


def _is_alive(link: LinkMonitor) -> bool:
    return link.state not in (LinkState.UNKNOWN, LinkState.DOWN)


def _port_numbers(targets: Iterable[PortTarget]) -> tuple[int, ...]:
    return tuple(sorted({target.port for target in targets}))
