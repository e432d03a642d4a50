"""Tests TCP ports in the background and answers the peers' port queries. Path changes never wait for these tests."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from time import monotonic
from typing import Final

import msgspec

from vagus_agent.config import Config, Peer
from vagus_agent.diagnostics import facts
from vagus_agent.diagnostics.obstacles import Obstacle, Status
from vagus_agent.failover.state_file import JsonFile
from vagus_agent.links.link import Link
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.ports import findings, firewall, syn, usage
from vagus_agent.ports.findings import Block
from vagus_agent.ports.proof import Health, Outcome, Paths, PortProof, Remembered, Syn, Target
from vagus_protocol.messages import Etcd, LinkState
from vagus_protocol.ports import Answer, Firewall, Query, TrafficAnswer, TrafficQuery
from vagus_runtime import threads

log = logging.getLogger("vagus")

_TICK_S: Final = 1.0
_SCAN_S: Final = 5.0
_SAVE_S: Final = 10.0
# Seconds to wait for a reply, in addition to two round trips.
_TIMEOUT_S: Final = 0.8
# Seconds to wait for the reply to a report of blocked ports. The peer may have to run nft first.
_REPORT_TIMEOUT_S: Final = 2.0
_REPORT_TRIES: Final = 3
# Seconds between reports of blocked ports to the affected peer. The peer forgets them after three missed reports.
_REPORT_S: Final = 60.0
_RULES_S: Final = 50.0


@dataclass(slots=True)
class _Peer:
    """The port test state for one peer. All mappings are keyed by path."""

    settings: Peer
    proof: PortProof
    # The blocked ports that we found, and when we last reported them to the peer.
    blocks: dict[str, list[Block]] = field(default_factory=dict)
    reported: dict[str, tuple[dict[Target, Outcome], float]] = field(default_factory=dict)
    # The blocked ports that the peer found on this node, and when each finding expires.
    inbound: dict[str, tuple[Block, float]] = field(default_factory=dict)


class Ports:
    """Runs the port tests for all peers.

    `links` maps each peer to its links. `carriers()` maps each peer to the path that carries its traffic.
    """

    def __init__(
        self,
        config: Config,
        links: Mapping[str, Sequence[Link]],
        carriers: Callable[[], Mapping[str, str]],
        sockets: ProbeSockets,
    ) -> None:
        self._config = config
        self._links = links
        self._carriers = carriers
        self._sockets = sockets
        self._peers: dict[str, _Peer] = {}
        self._file = JsonFile(config.state_dir, "ports.json", dict[str, list[Remembered]])
        self._permitted = True
        self._tasks: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._queries: dict[tuple[str, int], asyncio.Future[Answer]] = {}
        self._firewalls = _Firewalls()
        self._one_scan = asyncio.Lock()
        self.open_connections: set[Target] = set()
        # Receives the peers' messages that are not about a port.
        self.on_traffic_message: Callable[[str, TrafficQuery | TrafficAnswer], None] = lambda _peer, _message: None

    def reconfigure(self, config: Config) -> None:
        self._config = config
        known, self._peers = self._peers, {}
        for settings in config.peers:
            peer = known.get(settings.name)
            if peer is None or peer.settings.addresses != settings.addresses:
                peer = _Peer(settings, PortProof((), monotonic()))
            self._peers[settings.name] = peer
            self._mark_links(settings.name)

    def _mark_links(self, name: str) -> None:
        for link in self._links.get(name, ()):
            link.blocked_ports = _numbers(self._peers[name].proof.blocked(link.path))

    def reprove(self, peer: str, path: str) -> None:
        if peer in self._peers:
            self._peers[peer].proof.reprove(path)

    def obstacles(self, link: Link) -> list[Obstacle]:
        peer = self._peers.get(link.peer)
        if peer is None or not _alive(link):
            return []
        found = [findings.blocked(block) for block in peer.blocks.get(link.path, ())]
        if filtered := peer.proof.filtered():
            found.append(findings.unreachable(link.peer, _numbers(filtered)))
        return found

    def add_to(self, status: Status) -> Status:
        """Return `status` with the blocked ports in both directions added, for `vagus-agent doctor`."""
        blocked: list[tuple[str, str, Obstacle]] = []
        notes = [] if self._permitted else [findings.unprivileged()]
        for name, peer in self._peers.items():
            for link in filter(_alive, self._links[name]):
                blocked += [(name, link.path, each) for each in self.obstacles(link)]
                if (inbound := peer.inbound.get(link.path)) and monotonic() < inbound[1]:
                    blocked.append((name, link.path, findings.blocked(inbound[0])))
        return replace(status, blocked=tuple(blocked), port_notes=tuple(notes))

    # --- background loops --------------------------------------------------------------------------------------------

    async def run(self, etcd: Callable[[], Etcd | None]) -> None:
        """Run the port tests until cancelled."""
        self._permitted = syn.permitted()
        stored = await threads.run("ports", self._file.load) if self._permitted else {}
        self.reconfigure(self._config)
        for name, peer in self._peers.items():
            kept = [one for one in stored.get(name, ()) if self._steered(peer, [one.target])]
            peer.proof = PortProof(kept, monotonic())
            self._mark_links(name)
        async with asyncio.TaskGroup() as self._group:
            self._sockets.on_enclosed = self._received
            try:
                if not self._permitted:
                    log.info("%s", findings.unprivileged())
                    await asyncio.Event().wait()
                self._group.create_task(self._scan_loop(etcd))
                self._group.create_task(self._save_loop())
                while True:
                    for name, peer in self._peers.items():
                        if peer.proof.in_use or peer.reported:
                            self._start(name, "prove", partial(self._prove, peer))
                    await asyncio.sleep(_TICK_S)
            finally:
                self._sockets.on_enclosed = None

    def _start(self, peer: str, job: str, work: Callable[[], Coroutine[None, None, None]]) -> None:
        """Start a background job for a peer, unless the same job is still running."""
        if (peer, job) not in self._tasks:
            task = self._tasks[peer, job] = self._group.create_task(work())
            task.add_done_callback(lambda _: self._tasks.pop((peer, job)))

    async def _scan_loop(self, etcd: Callable[[], Etcd | None]) -> None:
        while True:
            wanted = await usage.configured(self._config, etcd())
            tried: set[Target] = set()
            try:
                made, tried, self.open_connections = await threads.run("ports", usage.connections)
                wanted += sorted(made)
            except OSError as error:
                log.debug("cannot list TCP connections: %s", error)
            for name, current in self._carriers().items():
                # Ignore unanswered connection attempts on the primary path. Its access rules may deny them on purpose,
                # and a failover must not bypass those rules.
                attempts = sorted(tried) if current != self._links[name][0].path else []
                peer = self._peers[name]
                peer.proof.use(self._steered(peer, wanted + attempts), current, monotonic())
            await asyncio.sleep(_SCAN_S)

    def _steered(self, peer: _Peer, targets: Iterable[Target]) -> list[Target]:
        """Return the targets between our service addresses and the peer's, because only that traffic fails over."""
        ours, theirs = set(map(str, self._config.addresses)), set(map(str, peer.settings.addresses))
        return [one for one in targets if one.address in theirs and one.source in ours and 0 < one.port < 1 << 16]

    async def _save_loop(self) -> None:
        while True:
            await asyncio.sleep(_SAVE_S)
            content = {name: peer.proof.remembered() for name, peer in self._peers.items() if peer.proof.in_use}
            # Ignore write errors here. The code that saves state.json already reports an unwritable disk.
            with suppress(OSError):
                await threads.run("ports", partial(self._file.save, content))

    # --- probing -----------------------------------------------------------------------------------------------------

    async def _prove(self, peer: _Peer) -> None:
        name = peer.settings.name
        paths = self._paths(name)
        for path in peer.proof.awaits(paths):
            self._sockets.ask(name, path)
        if (probe := peer.proof.next(paths, monotonic())) is not None:
            timeout_s = _TIMEOUT_S + 2 * max(link.rtt or 0.0 for link in self._links[name])
            outcome = answer = None
            with suppress(OSError):
                outcome = await syn.probe(probe.target, self._interface(probe.path), timeout_s)
            if outcome not in (None, Outcome.OPEN):
                answer = await self._query(name, probe, None, timeout_s)
            peer.proof.record(probe, outcome, answer, self._paths(name), monotonic())
        for path in filter(paths.alive, paths.health):
            before, at = peer.reported.get(path, ({}, inf))
            if (blocked := peer.proof.blocked(path)) != before or monotonic() - at >= _REPORT_S:
                await self._report(peer, path, blocked, next(iter(blocked or before)))

    def _paths(self, peer: str) -> Paths:
        metered, now = {path.name: path.metered for path in self._config.paths}, monotonic()
        health = {
            link.path: Health(_alive(link), link.last_reply or 0.0, bool(link.loss(now, 60)), metered[link.path])
            for link in self._links.get(peer, ())
        }
        return Paths(health, self._carriers().get(peer, ""))

    def _interface(self, path: str) -> str:
        return next(each.interface for each in self._config.paths if each.name == path)

    async def _report(self, peer: _Peer, path: str, blocked: dict[Target, Outcome], example: Target) -> None:
        """Report blocked ports to the peer, then record and log them.

        The peer comes first because its answer identifies the firewall, which the first notification should name.
        """
        name, interface, before = peer.settings.name, self._interface(path), peer.blocks.get(path, [])
        here = [target for target, outcome in blocked.items() if outcome is Outcome.DENIED]
        there = [target for target in blocked if target not in here]
        for _ in range(_REPORT_TRIES):
            if answer := await self._query(name, Syn(example, path), _numbers(there), _REPORT_TIMEOUT_S):
                break
        block, blocks = partial(Block, self._config.node, name, path), []
        if there:
            unknown = Firewall(interface=interface, tunnel=facts.is_tunnel(interface))
            theirs = answer.firewall if answer else next((one.firewall for one in before if not one.outgoing), None)
            blocks.append(block(_numbers(there), sorted({one.source for one in there}), theirs or unknown))
        if here:
            ours = await self._firewalls.find(interface, here[0].address, _numbers(here), "output")
            blocks.append(block(_numbers(here), sorted({one.address for one in here}), ours, outgoing=True))
        for each in blocks:
            if each not in before:
                log.warning("%s", findings.blocked(each))
        peer.blocks[path], peer.reported[path] = blocks, (blocked, monotonic())
        self._mark_links(name)
        if not blocked:
            del peer.reported[path]
            log.info("%s to %s: ports are no longer blocked", path, name)

    # --- messages between agents -------------------------------------------------------------------------------------

    async def _query(self, peer: str, about: Syn, blocked: tuple[int, ...] | None, timeout_s: float) -> Answer | None:
        query = Query(id=secrets.randbits(48), address=about.target.address, port=about.target.port, blocked=blocked)
        answer = self._queries[peer, query.id] = asyncio.Future[Answer]()
        try:
            self._sockets.enclose(peer, about.path, msgspec.json.encode(query))
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            return None
        finally:
            del self._queries[peer, query.id]

    def _received(self, peer: str, path: str, payload: bytes) -> None:
        try:
            message = msgspec.json.decode(payload, type=Query | Answer | TrafficQuery | TrafficAnswer)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return  # probably a message type from a newer release
        if isinstance(message, TrafficQuery | TrafficAnswer):
            self.on_traffic_message(peer, message)
        elif isinstance(message, Query):
            self._start(peer, "answer", partial(self._answer, self._peers[peer], path, message))
        elif (waiting := self._queries.get((peer, message.id))) is not None and not waiting.done():
            waiting.set_result(message)

    async def _answer(self, peer: _Peer, path: str, query: Query) -> None:
        name, ours = peer.settings.name, None
        if query.blocked:
            ours = await self._firewalls.find(self._interface(path), query.address, query.blocked, "input")
            sources = [str(one) for one in peer.settings.addresses if (one.version == 6) == (":" in query.address)]
            block = Block(name, self._config.node, path, query.blocked, sources, ours)
            peer.inbound[path] = block, monotonic() + 3 * _REPORT_S
        elif query.blocked is not None:
            peer.inbound.pop(path, None)
        with suppress(OSError):
            # Scan one at a time: all peers may ask at once, and the systemd unit limits the number of threads.
            async with self._one_scan:
                listeners = await threads.run("ports", partial(usage.listeners, query.address, query.port))
            answer = Answer(
                id=query.id,
                listening=bool(listeners),
                overloaded=any(one.overloaded for one in listeners),
                route=self._carriers().get(name, ""),
                firewall=ours,
            )
            self._sockets.enclose(name, path, msgspec.json.encode(answer))


class _Firewalls:
    """Caches this node's firewall analysis. Rules are read only while a port is blocked, once for all peers."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._found: dict[tuple[object, ...], Firewall] = {}
        self._expires = -inf

    async def find(self, interface: str, address: str, ports: tuple[int, ...], hook: str) -> Firewall:
        key = interface, ":" in address, ports, hook
        async with self._lock:
            if monotonic() >= self._expires:
                self._found, self._expires = {}, monotonic() + _RULES_S
            if key not in self._found:
                self._found[key] = await threads.run("firewall", partial(read_firewall, *key))
            return self._found[key]


def read_firewall(interface: str, ipv6: bool, ports: Collection[int], hook: str) -> Firewall:
    """Read this node's firewall rules and identify the firewall that blocks `ports`. This call blocks."""
    nft = facts.output("nft", "-st", "list", "ruleset", keep=firewall.is_relevant)
    iptables = facts.output("ip6tables-save" if ipv6 else "iptables-save", "-t", "filter", keep=firewall.is_relevant)
    found = firewall.identify(nft or (), iptables or (), interface, ports, hook, ipv6=ipv6)
    return msgspec.structs.replace(found, tunnel=facts.is_tunnel(interface))


def _alive(link: Link) -> bool:
    return link.state not in (LinkState.UNKNOWN, LinkState.DOWN)


def _numbers(targets: Iterable[Target]) -> tuple[int, ...]:
    return tuple(sorted({target.port for target in targets}))
