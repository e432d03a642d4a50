"""Keeps the kernel's rules for packet copies in line with the settings, the links and the controller's decisions."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from copy import copy
from functools import partial
from math import inf
from time import monotonic
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.kernel import interfaces
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Config
from vagus_agent.failover.copies import table
from vagus_agent.failover.copies.counts import CopyTotals
from vagus_agent.failover.copies.notifications import ANSWER_MISSING, FIRST_PACKET, IPV6_COPY, NotificationSocket
from vagus_agent.failover.copies.plan import (
    PathDevice,
    PeerPlan,
    TableLayout,
    UnansweredRequest,
    plan_peer,
    table_layout,
)
from vagus_agent.failover.copies.requests import RequestSocket
from vagus_agent.links.prober import Prober
from vagus_agent.links.table import LinkTable
from vagus_protocol.messages import Copies, CopyState, CopySupport, Etcd, PeerCopies, Report
from vagus_runtime import threads

# The minimum seconds between two readings of the counters. By then, the original of a counted copy has arrived.
_COUNT_PAUSE_S: Final = 1.5
# Seconds to wait after an event before changing the rules. When a whole overlay fails, the routes are written first,
# and the changes for all peers then fit into one transaction.
_SETTLE_S: Final = 0.1
# Seconds between attempts to install a table that the kernel has refused. Each attempt may start modprobe.
_RETRY_S: Final = 600.0
_ETCD_PEER_PORT: Final = 2380
_NO_PLAN: Final = PeerPlan(CopyState.NO_STANDBY)


class CopyService(Component):
    """Installs the table, and enables copies for the peers that qualify.

    `may_copy()` returns the peers for which the controller allows copies. `etcd()` returns the state of the local etcd
    member. `on_doubt(peer, path, needs_answer)` is called when traffic to a peer gets no answer, and
    `on_first_packet(peer, path)` when traffic of a pair that may sleep begins. `on_unanswered` gets lost requests.
    `ping_ipv6(peer, path)` sends the peer an IPv6 packet that is never copied. The service fills `protected` with
    the peers whose packets would be copied if their current path failed now.
    """

    def __init__(
        self,
        config: Config,
        *,
        prober: Prober,
        links: LinkTable,
        protected: set[str],
        may_copy: Callable[[], Collection[str]],
        etcd: Callable[[], Etcd | None],
        on_doubt: Callable[[str, str, bool], None],
        on_first_packet: Callable[[str, str], None],
        on_unanswered: Callable[[UnansweredRequest], None],
        ping_ipv6: Callable[[str, str], None],
        warn: Callable[[str], object],
    ) -> None:
        self._config = config
        self._prober = prober
        self._links = links
        self._protected = protected
        self._may_copy = may_copy
        self._etcd = etcd
        self._on_doubt = on_doubt
        self._on_first_packet = on_first_packet
        self._on_unanswered = on_unanswered
        self._ping_ipv6 = ping_ipv6
        self._warn = warn
        # These three describe what is in the kernel. The layout is None while there is no table.
        self._layout: TableLayout | None = None
        self._plans: dict[str, PeerPlan] = {}
        self._always_ports: tuple[int, ...] = ()
        self._handles: list[bytes] = []
        self._notifications: NotificationSocket | None = None
        self._requests: RequestSocket | None = None
        self._devices: dict[str, PathDevice] = {}
        self._totals: dict[str, CopyTotals] = {}
        self._etcd_ports = {_ETCD_PEER_PORT}
        self._error = ""
        self._retry_at = self._counted_at = -inf
        # True if the table or the paths' interfaces may have changed since they were last read.
        self._check_table = self._check_devices = True
        self._conditions: object = None
        self.timer = JobTimer()
        self.firewall_callbacks = {table.TABLE: self._on_table_change}

    def report(self) -> Copies:
        if self._layout is None:
            return Copies(support=CopySupport.UNAVAILABLE if self._error else CopySupport.OFF, error=self._error)
        peers = tuple(
            PeerCopies(
                peer=peer,
                state=self._plans.get(peer, _NO_PLAN).state.value,
                sent=totals.sent,
                sent_bytes=totals.sent_bytes,
                rescued=totals.rescued,
            )
            for peer, totals in self._totals.items()
        )
        return Copies(always_ports=self._always_ports, peers=peers)

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, copies=self.report())

    def set_frugal(self, *, frugal: bool) -> None:
        self.timer.limit(periods.WITHOUT_PEERS if frugal else periods.UNLIMITED)

    def reconfigure(self, config: Config) -> None:
        self._config, self._retry_at = config, -inf
        self.on_network_event()

    def on_network_event(self) -> None:
        self._check_devices = True
        self.wake()

    def wake(self) -> None:
        """Update the rules soon. Call this when a link, a route or the controller's decision has changed."""
        self.timer.wake()

    def check_conditions(self) -> None:
        """Update the rules if a condition for copies has changed without an event. This is cheap, so call it often."""
        conditions = (
            set(self._may_copy()),
            [link.usability for link in self._links.all],
            [self._prober.peer_accepts_copies(peer) for peer in self._links.by_peer],
            self._wanted_ports(self._config),
        )
        if conditions != self._conditions:
            self._conditions = conditions
            self.wake()

    async def start(self) -> None:
        """Install the table. Call this before probing starts, because the probes announce whether it exists."""
        await self._update()

    async def run(self) -> None:
        while True:
            if await self.timer.wait(periods.COPIES):
                await asyncio.sleep(_SETTLE_S)
            self.timer.clear()
            await self._update()

    async def stop(self) -> None:
        """Stop sending copies. The receiving rules stay, because a peer may send copies until it notices the stop."""
        self._close_notifications()
        if self._layout is not None:
            no_routes = dict.fromkeys(self._layout.peers, ())
            with suppress(OSError):
                await threads.run("copies", partial(table.set_copying, self._layout, no_routes, ()))

    def _on_table_change(self) -> None:
        self._check_table = True
        self.wake()

    # --- updating the kernel -----------------------------------------------------------------------------------------

    async def _update(self) -> None:
        config = self._config
        if not config.steering.enabled:
            return
        if not config.copies.enabled:
            self._error = ""
        if not config.copies.enabled or monotonic() < self._retry_at:
            if self._layout is not None or self._check_table:
                await self._remove()
        else:
            try:
                await self._ensure_table(config)
                # The table disappeared just now. The kernel's notification about that causes another update.
                with suppress(FileNotFoundError):
                    await self._update_copying(config)
            except OSError as error:
                self._error, self._retry_at = error.strerror or str(error), monotonic() + _RETRY_S
                self._warn(
                    f"cannot copy packets to the backup: {self._error}. Run sudo vagus-agent doctor on this node"
                )
                await self._remove()

    async def _ensure_table(self, config: Config) -> None:
        if self._layout is not None and monotonic() - self._counted_at >= _COUNT_PAUSE_S:
            self._counted_at = monotonic()
            for peer, counts in (await threads.run("copies", partial(table.read_counts, self._layout))).items():
                before = copy(self._totals[peer])
                self._totals[peer].update(counts)
                if self._totals[peer] != before:
                    self.timer.hurry()
        layout = table_layout(config)
        check, self._check_table = self._check_table, False
        if layout == self._layout and (not check or await threads.run("copies", partial(self._is_intact, config))):
            return
        if self._notifications is None:
            self._notifications, self._requests = NotificationSocket(layout.log_group), RequestSocket()
            asyncio.get_running_loop().add_reader(self._notifications, self._read_notifications, self._notifications)
            asyncio.get_running_loop().add_reader(self._requests, self._read_requests, self._requests)
        self._handles = await threads.run("copies", partial(table.install, layout))
        self._layout, self._always_ports, self._error = layout, (), ""
        self._set_plans({})
        self._totals = {peer: self._totals.get(peer) or CopyTotals() for peer in layout.peers}
        for totals in self._totals.values():
            totals.restart()
        self._prober.announce_copies(True)

    def _is_intact(self, config: Config) -> bool:
        # Reloading a saved firewall replaces the table with an outdated one.
        return table.is_installed(config) and table.handles() == self._handles

    async def _update_copying(self, config: Config) -> None:
        if self._check_devices:
            self._check_devices = False
            self._devices = await threads.run("copies", partial(_read_devices, config))
        if config is not self._config or self._layout is None or self._requests is None:
            # The settings changed in the meantime, so the links may not match the table. Another update is due.
            return
        allowed = self._may_copy()
        plans = {
            peer: plan_peer(
                config,
                self._links.by_peer[peer],
                path,
                self._devices,
                allowed=peer in allowed,
                peer_accepts=self._prober.peer_accepts_copies(peer),
                may_sleep=peer in self._prober.sleepers.allowed,
                previous=self._plans.get(peer, _NO_PLAN).routes,
            )
            for peer, path in self._links.carriers().items()
        }
        changed = {
            peer: plan.routes for peer, plan in plans.items() if plan.routes != self._plans.get(peer, _NO_PLAN).routes
        }
        for peer, routes in changed.items():
            self._requests.watch(self._layout, peer, routes)
        ports = self._wanted_ports(config)
        if changed or ports != self._always_ports:
            await threads.run("copies", partial(table.set_copying, self._layout, changed, ports))
        self._always_ports = ports
        self._set_plans(plans)

    def _set_plans(self, plans: dict[str, PeerPlan]) -> None:
        self._plans = plans
        self._protected.clear()
        self._protected.update(peer for peer, plan in plans.items() if plan.state is CopyState.READY)

    def _wanted_ports(self, config: Config) -> tuple[int, ...]:
        ports = set(config.copies.always_ports)
        if config.copies.always_etcd:
            # Keep the last known ports while etcd does not answer.
            self._etcd_ports = _peer_ports(self._etcd()) or self._etcd_ports
            ports |= self._etcd_ports
        return tuple(sorted(ports))

    async def _remove(self) -> None:
        self._prober.announce_copies(False)
        self._close_notifications()
        self._layout, self._check_table = None, False
        self._set_plans({})
        with suppress(OSError):
            await threads.run("copies", table.remove)

    # --- the kernel's notifications ----------------------------------------------------------------------------------

    def _read_notifications(self, notifications: NotificationSocket) -> None:
        for kind, peer, path in notifications.read():
            if not self._has_link(peer, path):
                continue
            if kind == FIRST_PACKET:
                self._on_first_packet(peer, path)
            elif kind != IPV6_COPY:
                self._on_doubt(peer, path, kind == ANSWER_MISSING)
            else:
                # The peer must see that the path works, or it would keep accepting the copies of a flow that the path
                # has begun to refuse. Its IPv6 rules cannot see the probes, which use IPv4.
                self._ping_ipv6(peer, path)

    def _read_requests(self, requests: RequestSocket) -> None:
        for request in requests.read():
            if self._has_link(request.peer, request.path):
                self._on_unanswered(request)

    def _has_link(self, peer: str, path: str) -> bool:
        """Return False if a notification is older than a reload that removed the link."""
        return any(link.path == path for link in self._links.by_peer.get(peer, ()))

    def _close_notifications(self) -> None:
        for receiver in (self._notifications, self._requests):
            if receiver is not None:
                asyncio.get_running_loop().remove_reader(receiver)
                receiver.close()
        self._notifications = self._requests = None


def _read_devices(config: Config) -> dict[str, PathDevice]:
    links = {path.name: interfaces.read_link(path.interface) for path in config.paths}
    return {path: PathDevice(link.ifindex, link.mtu) for path, link in links.items() if link is not None and link.up}


def _peer_ports(etcd: Etcd | None) -> set[int]:
    """Return the ports in the peer URLs of etcd's members."""
    ports = set()
    for url in (url for member in (etcd.members if etcd is not None else ()) for url in member.peer_urls):
        with suppress(ValueError):
            ports.add(urlsplit(url).port or _ETCD_PEER_PORT)
    return ports
