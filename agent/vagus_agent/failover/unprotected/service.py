"""Runs the checks for traffic that would not survive a move. They run in the background and never delay a move."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Config, Network, Peer
from vagus_agent.failover.netfilter import watcher
from vagus_agent.failover.ports.proof import PortTarget
from vagus_agent.failover.unprotected import bound_services, tailnet, tailscale_ports
from vagus_agent.failover.unprotected.firewall import FirewallCheck, FirewallInputs
from vagus_agent.failover.unprotected.peers import PeerExchange, unforwarded
from vagus_agent.names.hosts import HOSTS_FILE
from vagus_agent.names.hosts_file import CachedReader
from vagus_agent.overlay import localapi
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import ListedDevice
from vagus_protocol.messages import MAX_UNPROTECTED, Report, Unprotected, UnprotectedCode
from vagus_protocol.ports import MAX_PORTS, TrafficAnswer, TrafficQuery
from vagus_runtime import threads

log = logging.getLogger("vagus")

# Seconds that the doctor waits for a new check, before it gets the result of the previous one.
_CHECK_WAIT_S: Final = 3.0
_RESET_BY_A_MOVE: Final = (UnprotectedCode.MASQUERADED, UnprotectedCode.TRANSLATED)


class UnprotectedTraffic(Component):
    def __init__(
        self,
        config: Config,
        *,
        pod_networks: Callable[[], Sequence[Network]],
        open_connections: Callable[[], Collection[PortTarget]],
        reachable: Callable[[], Collection[str]],
        send: Callable[[str, bytes], None],
        on_error: Callable[[str], object],
        devices: Callable[[], tuple[ListedDevice, ...]] = tuple,
        refused_peers: Callable[[], Collection[str]] = tuple,
        on_services: Callable[[TailscaleServices], Awaitable[None]] | None = None,
        wanted_subnets: Callable[[str], Sequence[Network]] = lambda _: (),
        find_dropping: Callable[[Sequence[Unprotected]], Collection[str]] = lambda _: (),
        on_dropping: Callable[[frozenset[str]], None] = lambda _: None,
        moved: Callable[[], Collection[str]] = tuple,
        on_masquerading: Callable[[bool], None] = lambda _: None,
    ) -> None:
        """`reachable()` returns the peers whose current path works. `send(peer, message)` sends over that path.

        `devices()` returns Tailscale's last list of devices. `on_services` is awaited when tailscaled has answered.
        `wanted_subnets(peer)` returns the subnets that this node would adopt if the peer forwarded them.

        `find_dropping(findings)` returns the peers for which this node's backup drops traffic. `on_dropping` receives
        these, and the peers that have found the same at their end. `moved()` returns the peers that are on a backup.
        `on_masquerading` receives whether NAT may make a move reset connections.
        """
        self._wanted_subnets = wanted_subnets
        self._find_dropping, self._on_dropping, self._moved = find_dropping, on_dropping, moved
        self._on_masquerading = on_masquerading
        self._own_dropping: Collection[str] = ()
        self._devices = devices
        self._refused_peers = refused_peers
        self._on_services = on_services
        self._config, self._owners = config, _address_owners(config)
        self._pod_networks = pod_networks
        self._open_connections = open_connections
        self._reachable = reachable
        self._send = send
        self._on_error = on_error
        self._firewall = FirewallCheck()
        self._hosts_file = CachedReader(Path(HOSTS_FILE))
        self._exchanges: defaultdict[str, PeerExchange] = defaultdict(PeerExchange)
        # The services that tailscaled provided at the last successful query, such as SSH. The value is kept while
        # tailscaled is down, because connections to these services break at exactly that time.
        self._services = TailscaleServices()
        self._from_firewall: list[Unprotected] | None = None
        # The prefixes of each peer to which `_from_firewall` applies.
        self._checked_prefixes: Mapping[str, Sequence[Network]] = {}
        self._from_slow_check: list[Unprotected] = []
        self._slow_check_at = -inf
        self.timer = JobTimer()
        self.firewall_callbacks = {watcher.ANY: partial(self.timer.hurry, 0.0)}
        self._next_check_done = asyncio.Event()

    def reconfigure(self, config: Config) -> None:
        self._config, self._owners = config, _address_owners(config)
        for removed in self._exchanges.keys() - {peer.name for peer in config.peers}:
            del self._exchanges[removed]
        self.check_soon()

    def check_soon(self) -> None:
        self._slow_check_at = -inf
        self.timer.wake()

    async def check_now(self) -> None:
        self.check_soon()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._next_check_done.wait(), _CHECK_WAIT_S)

    def report(self) -> tuple[Unprotected, ...] | None:
        """Return the traffic that would not survive a move, or None until the first check has finished."""
        if self._from_firewall is None:
            return None
        findings = [*self._from_firewall, *self._from_slow_check]
        ports = self._open_ports()
        for peer in self._config.peers:
            prefixes = self._prefixes(peer)
            if prefixes or peer.name in ports:
                findings += self._exchanges[peer.name].findings(peer.name, prefixes, ports.get(peer.name, frozenset()))
        findings += (Unprotected(code=UnprotectedCode.PEER_REFUSED, peer=name) for name in self._refused_peers())
        return tuple(findings[:MAX_UNPROTECTED])

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, unprotected=self.report())

    def set_frugal(self, *, frugal: bool) -> None:
        self.timer.limit(periods.WITHOUT_PEERS if frugal else periods.UNLIMITED)

    def forwards(self, peer: str, subnet: str) -> bool | None:
        return self._exchanges[peer].forwards(subnet)

    def on_message(self, peer: str, message: TrafficQuery | TrafficAnswer) -> None:
        if isinstance(message, TrafficAnswer):
            if self._exchanges[peer].on_answer(message):
                self.check_soon()
            return
        exchange, now = self._exchanges[peer], monotonic()
        before = exchange.own_prefixes(now)
        exchange.on_query(message, now)
        if exchange.own_prefixes(now) != before:
            self.timer.wake()
        self._answer(peer, now, repeat=True)
        self._publish_dropping(now)

    def _answer(self, name: str, now: float, *, repeat: bool = False) -> None:
        """Answer the peer's last query once its prefixes are checked. Without `repeat`, send only a changed answer."""
        exchange, peer = self._exchanges[name], next((each for each in self._config.peers if each.name == name), None)
        prefixes = exchange.own_prefixes(now)
        if peer is None or self._from_firewall is None or prefixes != self._checked_prefixes.get(name, ()):
            return
        backups = [path.name for path in self._config.paths_to(peer)[1:]]
        answer = TrafficAnswer(
            tailscale_ports=tuple(sorted(tailscale_ports.intercepted(self._services))[:MAX_PORTS]),
            unforwarded=unforwarded(prefixes, backups, self._from_firewall),
        )
        if repeat or answer != exchange.sent_answer:
            exchange.sent_answer = answer
            self._send(name, msgspec.json.encode(answer))

    def _publish_dropping(self, now: float) -> None:
        from_peers = (name for name, exchange in self._exchanges.items() if exchange.peer_drops(now))
        self._on_dropping(frozenset((*self._own_dropping, *from_peers)))

    async def run(self) -> None:
        while True:
            self.timer.clear()
            done, self._next_check_done = self._next_check_done, asyncio.Event()
            try:
                await self._check()
            except OSError as error:
                self._from_firewall = None
                if self._config.steering.enabled:
                    self._on_error(f"cannot check the firewall for traffic that a move would cut: {error}")
            done.set()
            self._update_peers(monotonic())
            # The firewall's events do not cover a subnet router's routes and its setting for IP forwarding.
            is_router = any(exchange.own_prefixes(monotonic()) for exchange in self._exchanges.values())
            failed = self._from_firewall is None or bool(self._firewall.error)
            await self.timer.wait(periods.UNPROTECTED_FIREWALL, active=is_router or failed)

    async def _check(self) -> None:
        config, now = self._config, monotonic()
        slow = ticks.is_due(periods.UNPROTECTED_SERVICES_S, self._slow_check_at, now)
        if slow:
            self._slow_check_at = now
            if config.tailscale is not None and (services := await localapi.read_services(config.tailscale)):
                self._services = services
                if self._on_services is not None:
                    await self._on_services(services)
        prefixes = {name: own for name, exchange in self._exchanges.items() if (own := exchange.own_prefixes(now))}
        context = FirewallInputs(config, tuple(self._pod_networks()), prefixes, self._services.translates_subnets)
        findings = await threads.run("unprotected", partial(self._firewall.run, context))
        if self._firewall.error:
            self._on_error(f"cannot apply cluster.snat_containers: {self._firewall.error}")
        if slow:
            self._from_slow_check = await threads.run("unprotected", partial(self._slow_check, context))
        self._from_firewall, self._checked_prefixes = findings, prefixes

    def _slow_check(self, context: FirewallInputs) -> list[Unprotected]:
        findings = [*tailscale_ports.findings(self._services), *bound_services.findings(context.config)]
        if context.config.steering.enabled:
            findings += tailnet.findings(
                context.config, self._services, self._devices(), context.pod_networks, self._hosts_file.read
            )
        try:
            findings += self._firewall.unexplained_nat(context) + self._firewall.hidden_clients(context)
        except OSError as error:
            log.debug("cannot list tracked connections: %s", error)
        return findings

    def _update_peers(self, now: float) -> None:
        findings = self.report() or ()
        self._own_dropping = self._find_dropping(findings)
        self._on_masquerading(any(each.code in _RESET_BY_A_MOVE for each in findings))
        self._publish_dropping(now)
        for name in self._checked_prefixes:
            self._answer(name, now)
        ports, reachable, moved = self._open_ports(), self._reachable(), self._moved()
        for peer in (candidate for candidate in self._config.peers if candidate.name in reachable):
            in_use = ports.get(peer.name, frozenset())
            # Sort the prefixes, so that adopting one does not change the query.
            prefixes = sorted({*self._prefixes(peer), *self._wanted_subnets(peer.name)}, key=str)
            drops, is_moved = peer.name in self._own_dropping, peer.name in moved
            if query := self._exchanges[peer.name].next_query(prefixes, in_use, now, drops=drops, moved=is_moved):
                self._send(peer.name, msgspec.json.encode(query))
                self.timer.hurry(0.0)

    def _prefixes(self, peer: Peer) -> list[Network]:
        """Return the networks behind the peer, except pod subnets, which `cluster/pod_watch.py` pings."""
        return [prefix for prefix in peer.prefixes if not any(map(prefix.overlaps, self._pod_networks()))]

    def _open_ports(self) -> Mapping[str, frozenset[int]]:
        """Return the ports to which this node or its containers are connected, at each peer's service addresses."""
        ports: dict[str, frozenset[int]] = {}
        for target in (*self._open_connections(), *self._firewall.translated_targets):
            if (name := self._owners.get(target.address)) is not None:
                ports[name] = ports.get(name, frozenset()) | {target.port}
        return ports


def _address_owners(config: Config) -> dict[str, str]:
    return {str(address): peer.name for peer in config.peers for address in peer.addresses}
