"""Runs the report loop, and publishes this node's online status. The core decides when a report is due."""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from time import monotonic
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.collectors.clock import read_clocks
from vagus_agent.collectors.clock_jumps import ClockJumpDetector
from vagus_agent.collectors.platform_names import board_model, os_name
from vagus_agent.collectors.system import board_hash, machine_hash
from vagus_agent.config import METERED_REPORT_FACTOR, Config
from vagus_agent.diagnostics import systemd
from vagus_agent.loop.shell.collectors import Collectors
from vagus_agent.loop.shell.context import AgentContext
from vagus_agent.loop.shell.network import NetworkParts
from vagus_agent.uplink import report
from vagus_agent.uplink.backfill import Backfill
from vagus_agent.uplink.channel import BrokerSession
from vagus_protocol import __version__
from vagus_protocol.codec import encode
from vagus_protocol.messages import Etcd, EventKind, Report, System
from vagus_runtime.sdnotify import Notifier
from vagus_runtime.system_files import boot_id

# An operator who tries a check waits at most this many seconds for the report with its result.
_SOON_S: Final = 2.0


class Reporter(Component):
    """Collects this node's state once per report interval, and builds a report from `components` when one is due."""

    def __init__(
        self,
        agent: AgentContext,
        collectors: Collectors,
        network: NetworkParts,
        components: Sequence[Component],
        notifier: Notifier,
    ) -> None:
        self._agent, self._collectors, self._network = agent, collectors, network
        self._components, self._notifier = components, notifier
        self._core, self._uplink = network.core, network.session.uplink
        self._settings, self._health, self._membership = agent.settings, agent.health, agent.peers.membership
        self._boot_id = boot_id()
        self._clock_jumps = ClockJumpDetector()
        self._backfill = Backfill()
        self._timer = ticks.Wakeup()
        agent.news.report_wanted.connect(self.report_soon)
        agent.news.presence_changed.connect(self.publish_presence)

    async def start(self) -> None:
        self.publish_presence()

    def reconfigure(self, config: Config) -> None:
        self.publish_presence()

    def set_frugal(self, *, frugal: bool) -> None:
        self.publish_presence()

    def publish_presence(self) -> None:
        presence = report.online_presence(
            self._core.config, self._agent.session, self._boot_id, __version__, machine_hash(), self._membership.card
        )
        presence = replace(
            presence, refused=self._agent.peers.claims.refused, board=board_hash(), lan=self._membership.lan
        )
        presence = replace(presence, model=board_model(), os=os_name(), kernel=os.uname().release)
        if self._membership.is_frugal:
            interval_s = max(self._base_interval_s(), periods.FRUGAL_REPORT.calm_s)
            presence = replace(presence, report_interval_s=interval_s)
        self._uplink.publish_retained("presence", encode(presence))

    def report_soon(self) -> None:
        """Send a report with the next tick, or at once if ticks are rare."""
        self._core.batcher.request_report()
        if self._base_interval_s() > _SOON_S:
            self._timer.set()

    async def run(self) -> None:
        probe = self._collectors.system
        system: System | None = None
        while True:
            now = monotonic()
            etcd = self._update_etcd(now)
            if etcd is not None:
                probe.sample_disks(now)
            may_hold = self._core.may_hold_report(etcd, self._snapshot(now), now)
            load = probe.read_load(system) if system and may_hold else None
            if system is None or load is None:
                system = await probe.collect(now)
                self._report(system)
            elif not self._core.hold_report(load, system, now):
                system = replace(await probe.collect(now), active_mean=load.active_mean)
                self._report(system)
            probe.top_processes.start_if_busy()
            base_s = self._base_interval_s()
            # Rates over a very short time would be noise, so skip a tick that is about to come.
            due = ticks.next_tick(base_s, now + base_s / 4)
            probe.schedule_samples(due, base_s)
            await self._timer.wait_until(due)

    def _base_interval_s(self) -> float:
        """Return the current interval. Do not keep it across an `await`, during which the session can change."""
        configured_s = self._settings.report_settings.interval_s
        return base_interval_s(self._core.config, configured_s, self._core.controllers.session)

    def _snapshot(self, now: float) -> object:
        """Return the state whose changes a calm node reports at once, other than its load, probes and etcd."""
        return self._settings.report_settings, [component.urgent_state(now) for component in self._components]

    def _report(self, system: System) -> None:
        """Check the node's health, and publish a report if one is due."""
        now = monotonic()
        self._health.check_hanging_sources(system)
        self._health.check_write_errors(self._network.routes.saver.write_problem(now))
        if jump := self._clock_jumps.check(*read_clocks()):
            self._agent.events.publish(EventKind.AGENT, jump, logging.WARNING)
        etcd = self._collectors.etcd.latest()
        fixed = self._settings.has_report_interval or not self._collectors.system.counts_tasks
        if due := self._core.next_report(self._base_interval_s(), system, etcd, fixed, now):
            size = self._publish(self._complete(due, now), now)
            self._core.batcher.record_sent(size, system, etcd, now)
        line = systemd.status_line(self._core.links.all, self._core.controllers.broker_name, self._core.selector.moved)
        self._notifier.status(line)
        self._health.check_rejected_datagrams(self._core.prober.rejected)
        self._look_for_leader()
        self._core.review_paths(monotonic())

    def _update_etcd(self, now: float) -> Etcd | None:
        """Return the latest state of the local etcd member.

        Also pass to the etcd probe how many other members this node can reach.
        """
        probe, traffic = self._collectors.etcd.probe, self._network.traffic
        if probe is None:
            return None
        member = probe.latest(now)
        traffic.update_etcd_members(member)
        probe.reached = traffic.members_reached(self._core.links.carriers())
        return member

    def add_results(self, result: Report, now: float) -> Report:
        for component in self._components:
            result = component.add_to_report(result, now)
        return result

    def _complete(self, due: Report, now: float) -> Report:
        links = tuple(self._network.link_reporter.describe(link, now) for link in self._core.links.all)
        result = replace(due, boot_id=self._boot_id, links=links, clock=max(round(read_clocks()[0]), 0))
        result = self.add_results(result, now)
        self._backfill.observe(result, self._core.controllers.leader, self._core.controllers.sessions, now)
        for component in self._components:
            result = component.without_repeats(result, self._core.controllers.changes, now)
        return result

    def _publish(self, message: Report, now: float) -> int:
        """Publish a report, and return its size in bytes. The size determines the interval until the next report."""
        payload = whole = report.encode_report(replace(message, usage=None, upkeep=None))
        # These parts are rarely sent. Leave them out of the returned size, so that they do not delay the next report.
        units = message.units
        lists = (units and units.active, units and units.timers, message.workloads and message.workloads.listed)
        nodes, late = self._collectors.kubernetes.pop_update(now), self._backfill.next_batch(now)
        for field, part in {
            "kubernetes": nodes,
            "upkeep": message.upkeep,
            "usage": message.usage,
            "late": late,
        }.items():
            whole = report.with_part(whole, field, part)
        calm = self._core.batcher.is_calm(now)
        compress = (calm or len(self._core.links.all) > report.FEW_LINKS) and self._core.controllers.has_leader()
        # The report's interval depends on the broker session, so publish only once the MQTT thread has announced one.
        if self._core.controllers.session is not None:
            self._uplink.publish_report(whole, compress=compress, calm=calm)
        return len(payload) - sum(len(msgspec.json.encode(each)) for each in lists if each)

    def _look_for_leader(self) -> None:
        """Try a broker earlier in the list if no leading controller is connected to the current one."""
        roster = self._membership.roster
        if not self._core.controllers.has_leader() and roster is not None and len(roster.brokers) > 1:
            self._uplink.return_soon()


def base_interval_s(config: Config, configured_s: float, session: BrokerSession | None) -> float:
    """Return the report interval: `configured_s`, or a longer time while the broker is reached over a metered path.

    Each report states the interval, so the controller does not mistake the longer pause for a failure.
    """
    carrier = session.broker.path if session is not None else ""
    metered = any(path.metered and path.name == carrier for path in config.paths)
    return configured_s * (METERED_REPORT_FACTOR if metered else 1)
