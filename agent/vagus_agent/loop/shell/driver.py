"""Carries out the core's actions in the daemon. The driver decides nothing; `core/outbox.py` describes the actions."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final

from vagus_agent.base.component import Component, run_all
from vagus_agent.base.kernel.routes import SteeringError
from vagus_agent.base.schedule.ticks import Wakeup
from vagus_agent.collectors.checks.service import ServiceChecks
from vagus_agent.config import Config
from vagus_agent.links.assigned.follower import SelectorEvent
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.prober import ProbeDatagram
from vagus_agent.links.routes.lookup import SteeringOutcome
from vagus_agent.loop.core.wakeups import NETWORK_CHANGED, Wakeups
from vagus_agent.loop.shell.context import AgentContext
from vagus_agent.loop.shell.network import NetworkParts
from vagus_agent.loop.shell.ping_sockets import PeerPinger
from vagus_protocol.codec import encode
from vagus_protocol.messages import Desired, Observed
from vagus_protocol.path_names import path_label

if TYPE_CHECKING:
    from vagus_agent.loop.shell.failover import FailoverParts

log = logging.getLogger("vagus")

_LOG_LEVELS: Final = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


class CoreDriver(Component):
    def __init__(
        self, agent: AgentContext, network: NetworkParts, checks: ServiceChecks, failover: FailoverParts | None
    ) -> None:
        self.agent, self.network, self.checks, self.failover = agent, network, checks, failover
        self.core, self.sockets = network.core, network.sockets
        self.steering, self.saver = network.routes.steering, network.routes.saver
        self.core.outbox = self
        self._pings = PeerPinger(self.core)
        self._timer, self._deadline = Wakeup(), -inf
        self._routes_due = asyncio.Event()

    async def start(self) -> None:
        self.core.start(monotonic())

    async def run(self) -> None:
        on_event = partial(self.network.wake, NETWORK_CHANGED)
        watching = self.steering.watch(self.on_routes, self.sockets.interfaces_changed, on_event)
        await run_all(self.run_route_writes(), watching, self._run_timer())

    def reconfigure(self, config: Config) -> None:
        self.on_routes(self.network.routes.reloaded)

    def set_frugal(self, *, frugal: bool) -> None:
        self.core.set_frugal(monotonic(), frugal=frugal)

    async def stop(self) -> None:
        """Save the state one last time. If `on_stop` is "clear", first return all peers to their primary path."""
        overrides = self.core.selector.moved
        if overrides and self.core.config.on_stop == "clear":
            with suppress(SteeringError):
                for line in await self.steering.clear(overrides_only=True):
                    log.warning('on_stop = "clear": removed %s', line)
        elif overrides:
            names = ", ".join(f"{peer} by {path_label(path)}" for peer, path in overrides.items())
            log.warning('keeping overrides (on_stop = "keep"): %s; `sudo vagus-agent routes clear` removes them', names)
        await self.saver.finish()

    async def _run_timer(self) -> None:
        with closing(self._pings):
            while True:
                self._deadline = self.core.deadline
                if not await self._timer.wait_until(self._deadline):
                    self.core.tick(monotonic())

    async def run_route_writes(self) -> None:
        while True:
            await self._routes_due.wait()
            self._routes_due.clear()
            pending = self.core.pending_routes(lambda: self.steering.overrides)
            if (outcome := await self.steering.override_all(pending)) is not None:
                self.on_routes(outcome)

    def on_routes(self, outcome: SteeringOutcome) -> None:
        self.core.on_routes(self.steering.overrides, outcome, monotonic())

    # --- `AgentOutbox` -----------------------------------------------------------------------------------------------

    def tick_at(self, deadline: float) -> None:
        if deadline < self._deadline:
            self._timer.set()

    def poll_prober(self) -> None:
        self.sockets.poll()

    def send_probes(self, datagrams: Sequence[ProbeDatagram]) -> None:
        self.sockets.send(datagrams)

    def send_ping(self, link: LinkMonitor, with_tailscale: bool) -> None:
        self._pings.send(link, with_tailscale)

    def stop_pings(self) -> None:
        self._pings.close()

    def search_direct_way(self, link: LinkMonitor) -> None:
        self._pings.search_direct_way(link)

    def glance_at_traffic(self) -> None:
        self.network.poller.due.set()

    def write_routes(self) -> None:
        self._routes_due.set()

    def check_services(self, peer: str, path: str) -> None:
        refused = self.failover.retest_ports(peer, path) if self.failover is not None else ()
        self.checks.verify(peer, lambda failed: self.core.on_checks(peer, path, failed, monotonic()), refused)

    def on_accepted(self, desired: Desired) -> None:
        self.agent.settings.set_fleet_report(desired.report)
        self.network.repair.on_order(desired.restart_tailscaled)
        self.checks.on_orders(desired.checks, desired.check_trials)

    def publish_links(self, changes: Sequence[LinkChange], news: Sequence[LinkMonitor]) -> None:
        self.network.link_reporter.on_changes(changes, news)

    def publish_event(self, event: SelectorEvent) -> None:
        self.agent.events.publish(event.kind, event.text, _LOG_LEVELS[event.level], event.peer)

    def publish_observed(self, observed: Observed) -> None:
        self.network.session.uplink.publish_retained("observed", encode(observed))
        self._flush_moved_connections()

    def save_state(self) -> None:
        self.saver.save()
        self._flush_moved_connections()

    def _flush_moved_connections(self) -> None:
        if self.failover is not None:
            self.failover.flush_moved_connections()

    def wake_jobs(self, wakeups: Wakeups) -> None:
        for job in wakeups.start:
            if start := self.network.jobs.get(job):
                start()
        for timed_job in wakeups.hurry:
            if hurry := self.network.timed_jobs.get(timed_job):
                hurry(wakeups.seconds)
