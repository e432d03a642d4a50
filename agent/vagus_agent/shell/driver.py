"""Carries out the core's actions in the daemon. The driver decides nothing; `core/outbox.py` describes the actions."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.collectors.checks.service import ServiceChecks
from vagus_agent.core.engine import AgentCore
from vagus_agent.core.wakeups import Job, TimedJob, Wakeups
from vagus_agent.failover.saver import StateSaver
from vagus_agent.failover.selector import SelectorEvent
from vagus_agent.kernel.routes import SteeringError
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.prober import ProbeDatagram
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.ports.service import PortService
from vagus_agent.repair.service import RepairService
from vagus_agent.routing.conntrack_flush import ConntrackFlush
from vagus_agent.routing.layout import SteeringOutcome
from vagus_agent.routing.steering import Steering
from vagus_agent.schedule.ticks import Wakeup
from vagus_agent.settings.manager import ConfigManager
from vagus_agent.shell.link_reporter import LinkReporter
from vagus_agent.shell.ping_sockets import PeerPinger
from vagus_agent.shell.traffic_poller import TrafficPoller
from vagus_agent.uplink.channel import UplinkChannel
from vagus_agent.uplink.events import EventPublisher
from vagus_protocol.codec import encode
from vagus_protocol.messages import Desired, EventKind, Observed
from vagus_protocol.path_names import path_label

log = logging.getLogger("vagus")

_LOG_LEVELS: Final = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


@dataclass(kw_only=True)
class CoreDriver:
    core: AgentCore
    steering: Steering
    saver: StateSaver
    sockets: ProbeSockets
    traffic: TrafficPoller
    ports: PortService
    checks: ServiceChecks
    conntrack_flush: ConntrackFlush
    repair: RepairService
    settings: ConfigManager
    events: EventPublisher
    link_reporter: LinkReporter
    uplink: UplinkChannel
    jobs: Mapping[Job, Callable[[], None]]
    timed_jobs: Mapping[TimedJob, Callable[[float], None]]

    def __post_init__(self) -> None:
        self.core.outbox = self
        self._pings = PeerPinger(self.core)
        self._timer, self._deadline = Wakeup(), -inf
        self._routes_due = asyncio.Event()

    async def adopt_routes(self) -> None:
        state, load_error = await self.saver.load()
        if load_error:
            self.events.publish(EventKind.AGENT, load_error, logging.ERROR)
        self.core.adopt_routes(None if load_error else state, await self.steering.installed_overrides(), monotonic())
        outcome = await self.steering.reconcile(self.core.selector.overrides, "start")
        self.core.selector.on_kernel(self.steering.overrides, outcome.paths, outcome.failed, outcome.drift)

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

    async def run_timer(self) -> None:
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
        self.traffic.due.set()

    def write_routes(self) -> None:
        self._routes_due.set()

    def check_services(self, peer: str, path: str) -> None:
        self.ports.retest(peer, path)
        refused = self.ports.refused(peer)
        self.checks.verify(peer, lambda failed: self.core.on_checks(peer, path, failed, monotonic()), refused)

    def on_accepted(self, desired: Desired) -> None:
        self.settings.set_fleet_report(desired.report)
        self.repair.on_order(desired.restart_tailscaled)
        self.checks.on_orders(desired.checks, desired.check_trials)

    def publish_links(self, changes: Sequence[LinkChange], news: Sequence[LinkMonitor]) -> None:
        self.link_reporter.on_changes(changes, news)

    def publish_event(self, event: SelectorEvent) -> None:
        self.events.publish(event.kind, event.text, _LOG_LEVELS[event.level], event.peer)

    def publish_observed(self, observed: Observed) -> None:
        self.uplink.publish_retained("observed", encode(observed))
        self._flush_moved_connections()

    def save_state(self) -> None:
        self.saver.save()
        self._flush_moved_connections()

    def _flush_moved_connections(self) -> None:
        if self.core.config.steering.flush_conntrack:
            self.conntrack_flush.on_paths(self.core.selector.paths, self.core.selector.on_trial)

    def wake_jobs(self, wakeups: Wakeups) -> None:
        for job in wakeups.start:
            self.jobs[job]()
        for timed_job in wakeups.hurry:
            if hurry := self.timed_jobs.get(timed_job):
                hurry(wakeups.seconds)
