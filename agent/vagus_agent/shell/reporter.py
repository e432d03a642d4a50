"""Runs the report loop, and publishes this node's online status. The core decides when a report is due."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_agent.access.service import AccessService
from vagus_agent.cluster.service import ClusterService
from vagus_agent.collectors.certificates import to_report
from vagus_agent.collectors.checks.service import ServiceChecks
from vagus_agent.collectors.clock import read_clocks
from vagus_agent.collectors.clock_jumps import ClockJumpDetector
from vagus_agent.collectors.dns import DnsProbe
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_agent.collectors.kubernetes import KubernetesProbe
from vagus_agent.collectors.platform_names import board_model, os_name
from vagus_agent.collectors.system import SystemProbe, board_hash, machine_hash
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.config import METERED_REPORT_FACTOR, Config
from vagus_agent.copies.service import CopyService
from vagus_agent.core.engine import AgentCore
from vagus_agent.failover.saver import StateSaver
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.repair.service import RepairService
from vagus_agent.schedule import periods, ticks
from vagus_agent.settings.manager import ConfigManager
from vagus_agent.shell.link_reporter import LinkReporter
from vagus_agent.unprotected.service import UnprotectedTraffic
from vagus_agent.uplink import report
from vagus_agent.uplink.channel import BrokerSession, UplinkChannel
from vagus_agent.uplink.claim_guard import ClaimGuard
from vagus_agent.uplink.events import EventPublisher, HealthEvents
from vagus_agent.uplink.membership import Membership
from vagus_agent.wireguard.service import WireGuardService
from vagus_agent.workloads.probe import WorkloadProbe
from vagus_protocol import __version__
from vagus_protocol.codec import encode
from vagus_protocol.messages import Etcd, EventKind, Report, System
from vagus_runtime.certificates import CertificateMonitor
from vagus_runtime.system_files import boot_id

# An operator who tries a check waits at most this many seconds for the report with its result.
_SOON_S: Final = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportSources:
    """The components whose state goes into a report. `etcd` is None on a node without etcd."""

    system: SystemProbe
    etcd: EtcdProbe | None
    kubernetes: KubernetesProbe
    checks: ServiceChecks
    units: UnitProbe
    workloads: WorkloadProbe
    dns: DnsProbe
    certificates: CertificateMonitor
    link_reporter: LinkReporter
    traffic: TrafficWatch
    tailscale: TailscaleWatch
    repair: RepairService
    wireguard: WireGuardService
    cluster: ClusterService
    unprotected: UnprotectedTraffic
    copies: CopyService
    access: AccessService
    saver: StateSaver
    membership: Membership
    claims: ClaimGuard
    upgrade_steps: Callable[[], tuple[str, ...]]

    def add_health(self, base: Report, now: float) -> Report:
        """Add the latest results on the machine's health, which both the controller and the doctor check."""
        return replace(
            base,
            tailscale=self.tailscale.status,
            services=self.checks.latest(),
            unwritten=self.saver.write_problem(now),
            cluster_certificates=self.kubernetes.certificates.report(),
            units=self.units.latest,
            workloads=self.workloads.latest,
            dns=self.dns.works,
        )


class Reporter:
    """Collects this node's state once per report interval, and publishes a report whenever one is due.

    `show_status` is called whenever all metrics are read.
    """

    def __init__(
        self,
        core: AgentCore,
        session: str,
        sources: ReportSources,
        *,
        settings: ConfigManager,
        uplink: UplinkChannel,
        events: EventPublisher,
        health: HealthEvents,
        show_status: Callable[[], None],
    ) -> None:
        self._core = core
        self._session = session
        self._sources = sources
        self._settings = settings
        self._uplink = uplink
        self._events = events
        self._health = health
        self._show_status = show_status
        self._boot_id = boot_id()
        self._clock_jumps = ClockJumpDetector()
        self._timer = ticks.Wakeup()

    def publish_presence(self) -> None:
        presence = report.online_presence(
            self._core.config, self._session, self._boot_id, __version__, machine_hash(), self._sources.membership.card
        )
        presence = replace(
            presence, refused=self._sources.claims.refused, board=board_hash(), lan=self._sources.membership.lan
        )
        presence = replace(presence, model=board_model(), os=os_name(), kernel=os.uname().release)
        if self._sources.membership.is_frugal:
            interval_s = max(self._base_interval_s(), periods.FRUGAL_REPORT.calm_s)
            presence = replace(presence, report_interval_s=interval_s)
        self._uplink.publish_retained("presence", encode(presence))

    def report_soon(self) -> None:
        """Send a report with the next tick, or at once if ticks are rare."""
        self._core.batcher.request_report()
        if self._base_interval_s() > _SOON_S:
            self._timer.set()

    async def run(self) -> None:
        sources, timer = self._sources, self._timer
        system: System | None = None
        while True:
            now = monotonic()
            etcd = self._update_etcd(now)
            if etcd is not None:
                sources.system.sample_disks(now)
            may_hold = self._core.may_hold_report(etcd, self._snapshot(), now)
            load = sources.system.read_load(system) if system and may_hold else None
            if system is None or load is None:
                system = await sources.system.collect(now)
                self._report(system)
            elif not self._core.hold_report(load, system, now):
                system = replace(await sources.system.collect(now), active_mean=load.active_mean)
                self._report(system)
            sources.system.top_processes.start_if_busy()
            base_s = self._base_interval_s()
            # Rates over a very short time would be noise, so skip a tick that is about to come.
            due = ticks.next_tick(base_s, now + base_s / 4)
            sources.system.schedule_samples(due, base_s)
            await timer.wait_until(due)

    def _base_interval_s(self) -> float:
        """Return the current interval. Do not keep it across an `await`, during which the session can change."""
        configured_s = self._settings.report_settings.interval_s
        return base_interval_s(self._core.config, configured_s, self._core.controllers.session)

    def _snapshot(self) -> object:
        """Return the state whose changes a calm node reports at once, other than its load, probes and etcd."""
        sources = self._sources
        tailscale = sources.tailscale.status
        return (
            self._events.seq,
            self._settings.report_settings,
            sources.link_reporter.context(),
            sources.kubernetes.latest,
            sources.access.report,
            tailscale and replace(tailscale, key_expires_s=None),
            sources.repair.update(monotonic()),
        )

    def _report(self, system: System) -> None:
        """Check the node's health, and publish a report if one is due."""
        sources, now = self._sources, monotonic()
        self._health.check_hanging_sources(system)
        self._health.check_write_errors(sources.saver.write_problem(now))
        if jump := self._clock_jumps.check(*read_clocks()):
            self._events.publish(EventKind.AGENT, jump, logging.WARNING)
        etcd = sources.etcd.latest(now) if sources.etcd is not None else None
        fixed = self._settings.has_report_interval or not sources.system.counts_tasks
        if due := self._core.next_report(self._base_interval_s(), system, etcd, fixed, now):
            size = self._publish(self._complete(due, now), now)
            self._core.batcher.record_sent(size, system, etcd, now)
        self._show_status()
        self._health.check_rejected_datagrams(self._core.prober.rejected)
        self._look_for_leader()
        self._core.review_paths(monotonic())

    def _update_etcd(self, now: float) -> Etcd | None:
        """Return the latest state of the local etcd member.

        Also pass to the etcd probe how many other members this node can reach.
        """
        probe, traffic = self._sources.etcd, self._sources.traffic
        if probe is None:
            return None
        member = probe.latest(now)
        traffic.update_etcd_members(member)
        probe.reached = traffic.members_reached(self._core.links.carriers())
        return member

    def _complete(self, due: Report, now: float) -> Report:
        sources = self._sources
        return replace(
            sources.add_health(due, now),
            boot_id=self._boot_id,
            links=tuple(sources.link_reporter.describe(link, now) for link in self._core.links.all),
            check_trials=sources.checks.trial_results(),
            event_seq=self._events.seq,
            dropped_events=self._uplink.dropped_events,
            relayed=sources.wireguard.relayed,
            certificates=tuple(map(to_report, sources.certificates.expiring())),
            pods=sources.cluster.report(now),
            unprotected=sources.unprotected.report(),
            copies=sources.copies.report(),
            access=sources.access.report,
            units=sources.units.for_report(self._core.controllers.changes, now),
            workloads=sources.workloads.for_report(self._core.controllers.changes, now),
            clock=max(round(read_clocks()[0]), 0),
            repair=sources.repair.update(now),
            steps=sources.upgrade_steps(),
        )

    def _publish(self, message: Report, now: float) -> int:
        """Publish a report, and return its size in bytes. The size determines the interval until the next report."""
        sources = self._sources
        payload = report.encode_report(message)
        # The lists of Kubernetes Nodes, active services and workloads are rarely sent. Leave them out of the returned
        # size, so that they do not delay the next report.
        lists = (message.units and message.units.active, message.workloads and message.workloads.listed)
        nodes = sources.kubernetes.pop_update(now)
        calm = self._core.batcher.is_calm(now)
        compress = (calm or len(self._core.links.all) > report.FEW_LINKS) and self._core.controllers.has_leader()
        # The report's interval depends on the broker session, so publish only once the MQTT thread has announced one.
        if self._core.controllers.session is not None:
            self._uplink.publish_report(
                payload if nodes is None else report.with_nodes(payload, nodes),
                compress=compress,
                calm=calm,
            )
        return len(payload) - sum(len(msgspec.json.encode(each)) for each in lists if each)

    def _look_for_leader(self) -> None:
        """Try a broker earlier in the list if no leading controller is connected to the current one."""
        roster = self._sources.membership.roster
        if not self._core.controllers.has_leader() and roster is not None and len(roster.brokers) > 1:
            self._uplink.return_soon()


def base_interval_s(config: Config, configured_s: float, session: BrokerSession | None) -> float:
    """Return the report interval: `configured_s`, or a longer time while the broker is reached over a metered path.

    Each report states the interval, so the controller does not mistake the longer pause for a failure.
    """
    carrier = session.broker.path if session is not None else ""
    metered = any(path.metered and path.name == carrier for path in config.paths)
    return configured_s * (METERED_REPORT_FACTOR if metered else 1)
