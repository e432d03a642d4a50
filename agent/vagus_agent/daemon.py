"""Creates the components of the running agent, connects them, and starts and stops them.

`AgentCore` decides about probes, paths and reports, and the classes in `shell/` do its I/O. The other components each
watch or maintain one part of the machine. `core/wakeups.py` says which events concern them.

Many components call each other. If a callback refers to a component that is created later, the callback is wrapped in a
lambda.
"""

# Ruff would inline the lambdas in this file, but they refer to components that do not exist yet.
# ruff: noqa: PLW0108

from __future__ import annotations

import asyncio
import logging
import os
import random
import secrets
import signal
from collections.abc import Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any

from vagus_agent.access.service import AccessService
from vagus_agent.cluster.lent_address import AddressLender
from vagus_agent.cluster.service import ClusterService
from vagus_agent.collectors.checks.service import ServiceChecks
from vagus_agent.collectors.dns import DnsProbe
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_agent.collectors.kubernetes import KubernetesProbe
from vagus_agent.collectors.system import SystemProbe, machine_hash
from vagus_agent.collectors.systemd_bus import SystemdBus
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.collectors.unwatched import UnwatchedCluster
from vagus_agent.config import Config, Network
from vagus_agent.copies.service import CopyService
from vagus_agent.core import wakeups
from vagus_agent.core.engine import AgentCore
from vagus_agent.diagnostics import facts, status, systemd
from vagus_agent.diagnostics.agent_status import collect_status
from vagus_agent.diagnostics.obstacle_watch import ObstacleWatch
from vagus_agent.diagnostics.upgrade_steps import PendingSteps
from vagus_agent.failover.saver import StateSaver
from vagus_agent.failover.state_file import StateFile
from vagus_agent.kernel.addresses import wait_for_addresses
from vagus_agent.kernel.routes import Netlink, SteeringError
from vagus_agent.links.prober import Prober
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.names.probe import MagicDnsProbe
from vagus_agent.netfilter.watcher import watch_firewall
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.ports import usage
from vagus_agent.ports.service import PortService
from vagus_agent.repair.service import RepairService
from vagus_agent.routing.conntrack_flush import ConntrackFlush
from vagus_agent.routing.restorer import Restorer
from vagus_agent.routing.steering import Steering
from vagus_agent.schedule import periods, ticks
from vagus_agent.settings.loader import AgentKeys, load
from vagus_agent.settings.manager import ConfigManager
from vagus_agent.shell.driver import CoreDriver
from vagus_agent.shell.inbox import UplinkInbox
from vagus_agent.shell.link_reporter import LinkReporter
from vagus_agent.shell.reporter import Reporter, ReportSources
from vagus_agent.shell.traffic_poller import TrafficPoller
from vagus_agent.unprotected import dropping
from vagus_agent.unprotected.service import UnprotectedTraffic
from vagus_agent.uplink import report
from vagus_agent.uplink.claim_guard import ClaimGuard
from vagus_agent.uplink.client import Uplink
from vagus_agent.uplink.clone_guard import CloneGuard
from vagus_agent.uplink.events import EventPublisher, HealthEvents
from vagus_agent.uplink.membership import Membership
from vagus_agent.uplink.subnet_service import SubnetService
from vagus_agent.wireguard.service import WireGuardService
from vagus_agent.workloads.probe import WorkloadProbe
from vagus_protocol.codec import encode
from vagus_protocol.drops import NodeFindings
from vagus_protocol.messages import Etcd, EventKind, Unprotected
from vagus_runtime import logs, memory, threads
from vagus_runtime.certificates import CertificateMonitor
from vagus_runtime.sdnotify import Notifier

log = logging.getLogger("vagus")


def run(file: Path, config: Config, keys: AgentKeys) -> int:
    """Run the agent until SIGTERM or SIGINT, and return the exit code.

    `config` was loaded from `file`. On SIGHUP, the agent reads `file` again.
    """
    memory.use_single_heap()
    try:
        with threads.reusing():
            return asyncio.run(Agent(file, config, keys).run())
    except (OSError, SteeringError) as error:
        log.error("%s", error.strerror if isinstance(error, OSError) and error.strerror else error)
        return 1


class Agent:
    # Lambdas refer to these components before they are created, so their types cannot be inferred.
    _uplink: Uplink
    _system: SystemProbe
    _cluster: ClusterService
    _claims: ClaimGuard
    _clones: CloneGuard
    _copies: CopyService
    _tailscale: TailscaleWatch
    _link_reporter: LinkReporter
    _sources: ReportSources
    _reporter: Reporter
    _obstacles: ObstacleWatch

    def __init__(self, file: Path, config: Config, keys: AgentKeys) -> None:
        """Create only the components that determine the list of peers. `run` creates the others."""
        self._keys = keys
        self._session = secrets.token_hex(8)
        self._notifier = Notifier(os.environ)
        self._stop = asyncio.Event()
        self._events = EventPublisher(config, self._session, lambda event: self._uplink.publish_event(event))
        self._health = HealthEvents(self._events)
        self._settings_dir = file.parent
        self._membership = Membership(config, keys.node, file.with_name("frugal"))
        self._is_frugal = False
        self._upgrade_steps = PendingSteps()
        self._restorer = Restorer(config, partial(load, file, files=False))
        self._settings = ConfigManager(
            file,
            config,
            keys,
            notifier=self._notifier,
            add_dynamic_peers=lambda base: self._clones.without_peers_if_clone(self._claims.add_peers(base)),
            apply=self._reconfigure,
            apply_report=lambda settings: self._system.reconfigure(settings),
            publish=partial(self._events.publish, EventKind.AGENT),
        )
        self._cluster = ClusterService(
            config,
            self._settings.update_peers_soon,
            partial(self._events.warn_rate_limited, "cluster", EventKind.STEERING),
        )
        self._clones = CloneGuard(config, machine_hash(), self._settings.update_peers_soon)
        self._subnets = SubnetService(config, self._membership, self._settings.update_peers_soon)
        self._claims = ClaimGuard(
            config,
            self._membership,
            lambda base: self._subnets.add_prefixes(self._cluster.add_pod_prefixes(base)),
            self._settings.update_peers_soon,
        )

    # --- starting and stopping ---------------------------------------------------------------------------------------

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for signum in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signum, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._settings.reload_soon)
        restored = await threads.run("restorer", self._restorer.restore)
        if not await self._wait_for_addresses():
            return 0
        await asyncio.gather(self._claims.start(), self._clones.start())
        await self._subnets.start()
        await self._membership.start()
        await self._cluster.start()
        config = self._settings.start()
        self._cluster.reconfigure(config)
        self._create_collectors(config)
        self._create_links(config)
        self._create_tunnels(config)
        self._create_diagnostics(config)
        self._create_copies(config)
        self._create_failover(config)
        self._create_uplink(config)
        self._create_reporter(config)
        self._create_driver()
        await self._steering.open()
        try:
            await self._access.start()
            await self._driver.adopt_routes()
            await self._copies.start()
            await self._checks.start()
            self._health.on_restored(restored)
            # This call excludes all existing objects from garbage collection, and blocks for 0.1 s on a small machine.
            # It runs before probing starts, so that it cannot delay a probe.
            memory.freeze_objects()
            await self._poller.poll()
            self._sockets.open()
            return await self._serve(config)
        finally:
            self._sockets.close()
            await self._copies.stop()
            await self._steering.close()

    async def _wait_for_addresses(self) -> bool:
        """Wait until this node's service addresses exist, or it is a clone. Return False if the agent was stopped."""
        on_missing = partial(systemd.report_missing_addresses, self._notifier)
        waiting = asyncio.ensure_future(wait_for_addresses(self._settings.config.addresses, on_missing))
        stopping = asyncio.ensure_future(self._stop.wait())
        tasks = [waiting, stopping, asyncio.ensure_future(systemd.run_watchdog(self._notifier))]
        if not self._settings.config.steering.enabled:
            tasks.append(asyncio.ensure_future(self._clones.wait_until_clone()))
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if waiting.done():
                waiting.result()
            return not self._stop.is_set()
        finally:
            await _cancel(tasks)

    async def _serve(self, config: Config) -> int:
        """Run all loops until the agent is stopped or one of them ends, and return the exit code."""
        self._reporter.publish_presence()
        self._apply_frugality()
        self._core.start(monotonic())
        self._uplink.start()
        if self._etcd is not None:
            self._etcd.start()
        tasks = [asyncio.ensure_future(loop) for loop in self._loops(config)]
        stopping = asyncio.ensure_future(self._stop.wait())
        self._notifier.ready()
        paths = ", ".join(path.name for path in config.paths)
        log.info("%s is running: %d peers, paths %s", config.node, len(self._links.by_peer), paths)
        try:
            await asyncio.wait([stopping, *tasks], return_when=asyncio.FIRST_COMPLETED)
            failed = next((task for task in tasks if task.done()), None)
            if failed is not None and failed.exception() is not None:
                log.critical(
                    "an agent task failed; exiting so that systemd restarts the agent", exc_info=failed.exception()
                )
            return 1 if failed is not None else 0
        finally:
            self._notifier.stopping()
            await _cancel([stopping, *tasks])
            if self._etcd is not None:
                self._etcd.stop()
            await self._driver.stop()
            await self._uplink.stop(encode(report.stopped_presence(config, self._session)))

    def _loops(self, config: Config) -> list[Coroutine[Any, Any, None]]:
        loops = [
            self._reporter.run(),
            self._driver.run_route_writes(),
            self._saver.run(),
            _release_memory(),
            self._steering.watch(
                self._driver.on_routes, self._sockets.interfaces_changed, partial(self._wake, wakeups.NETWORK_CHANGED)
            ),
            self._driver.run_timer(),
            self._restorer.run(self._on_restored),
            systemd.run_watchdog(self._notifier),
            self._settings.run_reloads(),
            self._units.run(),
            self._workloads.run(),
            self._kubernetes.run(),
            self._kubernetes.certificates.run(),
            self._certificates.run(),
            self._obstacles.run(lambda: self._core.check_routes_soon(monotonic())),
            self._ports.run(self._etcd_state),
            self._copies.run(),
            status.serve(
                config,
                partial(
                    collect_status,
                    config.node,
                    self._obstacles,
                    self._ports,
                    self._cluster,
                    self._unprotected,
                    self._copies,
                    self._access,
                    self._repair,
                    self._traffic,
                    self._etcd_state,
                    self._sources,
                ),
            ),
            self._poller.run(),
            self._wireguard.run(),
            self._cluster.run(self._links.carriers, self._links.is_resting),
            self._unprotected.run(),
            self._access.run(),
            watch_firewall(
                {
                    **self._access.firewall_callbacks,
                    **self._copies.firewall_callbacks,
                    **self._cluster.firewall_callbacks,
                    **self._unprotected.firewall_callbacks,
                }
            ),
            self._settings.run_peer_updates(),
            self._upgrade_steps.run(),
        ]
        if config.steering.flush_conntrack:
            loops.append(self._conntrack_flush.run())
        if config.roster is not None:
            loops.append(self._membership.run(self._reporter.publish_presence))
        if config.tailscale is not None:
            fixed = self._settings.is_set("tailscale", "interval_s")
            loops += [self._tailscale.run(fixed_period=fixed), self._dns.run(), self._lender.run()]
            loops += [self._clones.run(), self._repair.run(), MagicDnsProbe(config.tailscale).run(self._tailscale)]
            warn = partial(self._events.publish, EventKind.REFUSED, level=logging.WARNING)
            loops.append(self._claims.run(self._reporter.publish_presence, warn))
        return loops

    async def _reconfigure(self, config: Config) -> None:
        """Switch to `config`.

        The access rules and the routes are updated first. All components are then updated without an `await`, so that
        no other task sees a mix of old and new settings.
        """
        await self._access.reconfigure(config)
        outcome = await self._steering.reconfigure(config, self._core.paths_for(config))
        logs.set_level(config.log_level)
        self._core.reconfigure(config, monotonic(), random.random())
        self._checks.reconfigure(config)
        self._obstacles.reconfigure(config)
        self._traffic.reconfigure(config)
        self._tailscale.reconfigure(config)
        self._repair.reconfigure(config)
        self._lender.reconfigure(config)
        self._ports.reconfigure(config)
        self._configure_tunnels(config)
        self._conntrack_flush.reconfigure(config)
        self._cluster.reconfigure(config)
        self._unprotected.reconfigure(config)
        self._copies.reconfigure(config)
        self._inbox.reconfigure(config)
        self._reporter.publish_presence()
        # Reconfigure the sockets last. They send probes at once, and sending a probe can call any component above.
        self._sockets.reconfigure(config)
        self._driver.on_routes(outcome)

    # --- creating the components -------------------------------------------------------------------------------------

    def _create_collectors(self, config: Config) -> None:
        self._workloads = WorkloadProbe(state_dir=config.state_dir)
        interfaces = [path.interface for path in config.paths]
        self._kubernetes = KubernetesProbe(config.kubernetes)
        unwatched = UnwatchedCluster(
            self._settings_dir,
            watches_etcd=config.etcd is not None,
            watches_kubernetes=self._kubernetes.is_configured,
            has_etcd_port=lambda: bool(usage.listeners("127.0.0.1", 2379)),
        )
        self._system = SystemProbe(
            config.report, interfaces=interfaces, container_of=self._workloads.container_of, unwatched=unwatched.search
        )
        self._checks = ServiceChecks(
            config, self._session, self._health.on_service_change, lambda: self._reporter.report_soon()
        )
        self._units = UnitProbe(SystemdBus())
        self._dns = DnsProbe(config.state_dir)
        brokers = [(broker.host, broker.port) for broker in config.mqtt.brokers if broker.tls]
        self._certificates = CertificateMonitor(brokers, config.mqtt, recheck_s=300.0)
        self._etcd: EtcdProbe | None = None
        if config.etcd is not None:
            self._etcd = EtcdProbe(
                config.etcd,
                partial(self._health.on_etcd_change, asyncio.get_running_loop()),
                [str(address) for address in config.addresses],
                lambda host: facts.only_path(self._settings.config, host),
            )

    def _create_links(self, config: Config) -> None:
        self._core = core = AgentCore(
            config,
            Prober(config, self._keys.probe, secrets.randbits(64), monotonic(), random.random()),
            key=self._keys.node,
            session=self._session,
            protected=lambda: self._copies.protected,
            origin=ticks.ORIGIN,
            now=monotonic(),
        )
        self._prober, self._links = core.prober, core.links
        self._sockets = ProbeSockets(config, core.prober, core.on_probe_results, monotonic, self._system.sample_if_due)
        self._traffic = TrafficWatch(config, self._links.by_peer)

    def _create_tunnels(self, config: Config) -> None:
        self._wireguard = WireGuardService(
            config,
            self._keys.probe,
            self._prober.budget,
            self._health.on_restored,
            lambda peer: self._tailscale.public_address(peer),
            partial(self._wake, wakeups.TUNNEL_IDENTITY_CHANGED),
        )
        self._access = AccessService(
            config,
            on_failure_change=lambda: self._configure_tunnels(self._settings.config),
            warn=partial(self._events.warn_rate_limited, "access", EventKind.STEERING),
            logins=self._membership.logins,
            answers=self._prober.tailnet_answers,
            on_lockout_change=lambda: self._reporter.report_soon(),
        )
        self._lender = AddressLender(config)
        self._configure_tunnels(config)
        self._tailscale = TailscaleWatch(
            config,
            blocked=lambda: self._cluster.kept_out,
            sleeping=lambda: self._links.without_status(monotonic()),
            on_peers=self._on_tailscale_peers,
            on_listings=self._sockets.set_listings,
            on_devices=self._claims.set_devices,
            on_confirmed_devices=self._access.lockouts.set_devices,
            warn=lambda text, state: self._events.publish(EventKind.TAILSCALE, text, logging.WARNING, details=state),
            on_change=partial(self._wake, wakeups.TAILSCALE_CHANGED),
        )
        warn = partial(self._events.publish, EventKind.TAILSCALE, level=logging.WARNING)
        self._repair = RepairService(config, self._tailscale, self._links.by_peer, self._units, warn)

    def _create_diagnostics(self, config: Config) -> None:
        self._obstacles = ObstacleWatch(
            config,
            self._prober.links,
            lambda link, now: self._link_reporter.describe(link, now),
            lambda: self._wireguard.faults,
            lambda: self._wireguard.is_applying,
            self._prober.routes,
            self._sockets.probe_soon,
        )
        self._ports = PortService(config, self._links.by_peer, self._links.carriers, self._sockets, self._access)
        self._unprotected = UnprotectedTraffic(
            config,
            pod_networks=self._cluster.pod_networks,
            open_connections=lambda: self._ports.open_connections,
            reachable=self._links.reachable_peers,
            send=lambda peer, message: self._sockets.enclose(peer, self._links.message_path(peer), message),
            on_error=partial(self._events.warn_rate_limited, "unprotected", EventKind.STEERING),
            devices=lambda: self._claims.devices,
            refused_peers=lambda: self._access.refused_peers,
            on_services=self._on_tailscale_services,
            wanted_subnets=self._subnets.wanted_from,
            find_dropping=self._find_dropping,
            on_dropping=lambda peers: self._core.on_dropping(peers, monotonic()),
            moved=lambda: self._core.selector.moved,
            on_masquerading=lambda is_masquerading: self._core.on_masquerading(is_masquerading),
        )
        self._ports.on_traffic_message = self._unprotected.on_message

    def _create_copies(self, config: Config) -> None:
        self._copies = CopyService(
            config,
            prober=self._prober,
            links=self._links,
            may_copy=lambda: self._core.selector.may_copy,
            etcd=self._etcd_state,
            on_doubt=self._sockets.on_doubt,
            on_first_packet=self._sockets.on_first_packet,
            ping_ipv6=self._sockets.ping_ipv6,
            warn=partial(self._events.warn_rate_limited, "copies", EventKind.STEERING),
        )

    def _create_failover(self, config: Config) -> None:
        self._saver = StateSaver(StateFile(config.state_dir), lambda: self._core.selector.state)
        self._steering = Steering(
            Netlink(config.steering), config, log, partial(self._settings.is_set, "steering", "recheck_s")
        )
        self._conntrack_flush = ConntrackFlush(
            config,
            partial(self._events.publish, EventKind.STEERING),
            partial(self._events.warn_rate_limited, "conntrack", EventKind.STEERING),
        )

    def _create_uplink(self, config: Config) -> None:
        inbox = self._inbox = UplinkInbox(
            config,
            self._keys.node,
            core=self._core,
            membership=self._membership,
            settings=self._settings,
            events=self._events,
            set_brokers=lambda brokers: self._uplink.set_brokers(brokers),
            on_session_change=self._certificates.check_soon,
        )
        self._uplink = Uplink(
            config.mqtt,
            fleet=config.fleet,
            node=config.node,
            loop=asyncio.get_running_loop(),
            will=encode(report.last_will(config, self._session)),
            on_desired=inbox.on_desired,
            on_controllers=inbox.on_controllers,
            on_session=inbox.on_session,
            on_refused=partial(self._events.warn_rate_limited, "broker", EventKind.UPLINK),
            on_roster=self._on_roster if config.roster is not None else None,
        )
        inbox.update_brokers()
        self._sockets.on_redirect = inbox.on_redirect

    def _create_reporter(self, config: Config) -> None:
        self._link_reporter = LinkReporter(
            core=self._core,
            tailscale=self._tailscale,
            wireguard=self._wireguard,
            events=self._events,
            obstacles=lambda link: [*self._ports.obstacles(link), *self._obstacles.for_link(link)],
            refused=lambda: self._access.refused_links,
            # Without vagus's routes, probes fail on a backup that works, so they say nothing about the broker.
            on_down=self._uplink.path_down if config.steering.enabled else lambda _peer, _path: None,
        )
        self._sources = ReportSources(
            system=self._system,
            etcd=self._etcd,
            kubernetes=self._kubernetes,
            units=self._units,
            workloads=self._workloads,
            dns=self._dns,
            checks=self._checks,
            certificates=self._certificates,
            link_reporter=self._link_reporter,
            traffic=self._traffic,
            tailscale=self._tailscale,
            repair=self._repair,
            wireguard=self._wireguard,
            cluster=self._cluster,
            unprotected=self._unprotected,
            copies=self._copies,
            access=self._access,
            saver=self._saver,
            membership=self._membership,
            claims=self._claims,
            upgrade_steps=lambda: self._upgrade_steps.codes,
        )
        self._reporter = Reporter(
            self._core,
            self._session,
            self._sources,
            settings=self._settings,
            uplink=self._uplink,
            events=self._events,
            health=self._health,
            show_status=self._show_status,
        )

    def _create_driver(self) -> None:
        transport = self._link_reporter.transport
        self._poller = TrafficPoller(self._core, self._traffic, self._wireguard, self._tailscale, transport)
        self._driver = CoreDriver(
            core=self._core,
            steering=self._steering,
            saver=self._saver,
            sockets=self._sockets,
            traffic=self._poller,
            ports=self._ports,
            checks=self._checks,
            conntrack_flush=self._conntrack_flush,
            repair=self._repair,
            settings=self._settings,
            events=self._events,
            link_reporter=self._link_reporter,
            uplink=self._uplink,
            jobs={
                "obstacles": self._obstacles.schedule_check,
                "urgent_obstacles": partial(self._obstacles.schedule_check, urgent=True),
                "access": self._access.read_soon,
                "dns": self._dns.timer.wake,
                "lent_address": self._lender.timer.wake,
                "clone": self._clones.timer.wake,
                "mtus": self._sockets.read_mtus,
                "interfaces": self._sockets.interfaces_changed,
                "restorer": self._restorer.wake,
                "cluster": self._cluster.wake,
                "copies": self._copies.wake,
                "copy_conditions": self._copies.check_conditions,
                "copy_interfaces": self._copies.on_network_event,
                "membership": self._membership.on_network_event,
                "tunnels": self._wireguard.survey_now,
            },
            timed_jobs={
                "tailscale": self._tailscale.timer.hurry,
                "copies": self._copies.timer.hurry,
                "routes": self._steering.timer.hurry,
                "ports": self._ports.scan_timer.hurry,
                "unprotected": self._unprotected.timer.hurry,
                "obstacles": self._obstacles.timer.hurry,
                "pod_pings": self._cluster.ping_timer.hurry,
                "tunnels": self._hurry_tunnels,
                "dns": self._dns.timer.hurry,
                "lent_address": self._lender.timer.hurry,
            },
        )

    # --- callbacks that concern several components -------------------------------------------------------------------

    def _etcd_state(self) -> Etcd | None:
        return self._etcd.latest(monotonic()) if self._etcd is not None else None

    def _on_roster(self, payload: bytes) -> None:
        self._inbox.on_roster(payload)
        self._apply_frugality()

    def _apply_frugality(self) -> None:
        if (frugal := self._membership.is_frugal) == self._is_frugal:
            return
        self._is_frugal = frugal
        log.info("this node is %s", "frugal: it talks only to the controller" if frugal else "not frugal any more")
        self._core.set_frugal(monotonic(), frugal=frugal)
        self._uplink.set_frugal(frugal=frugal)
        self._reporter.publish_presence()
        self._workloads.usage_period_s = periods.FRUGAL_CONTAINER_USAGE_S if frugal else periods.CONTAINER_USAGE_S
        self._access.period_s = periods.WITHOUT_PEERS.calm_s if frugal else periods.ACCESS_RULES_S
        self._access.read_soon()
        self._dns.timer.limit(periods.FRUGAL_DNS_LOOKUP if frugal else periods.UNLIMITED)
        for timer in (self._ports.scan_timer, self._unprotected.timer, self._cluster.ping_timer, self._copies.timer):
            timer.limit(periods.WITHOUT_PEERS if frugal else periods.UNLIMITED)

    def _configure_tunnels(self, config: Config) -> None:
        self._wireguard.reconfigure(self._access.for_tunnels(config), self._settings.file_peer_names)

    def _wake(self, jobs: wakeups.Wakeups) -> None:
        self._core.wake(jobs, monotonic())

    def _hurry_tunnels(self, seconds: float) -> None:
        for timer in self._wireguard.timers:
            timer.hurry(seconds)

    async def _on_tailscale_services(self, services: TailscaleServices) -> None:
        # A logout resets Tailscale's preferences, which must not end the failover of a subnet.
        if (state := self._tailscale.status) is not None and state.backend_state == "Running":
            await self._subnets.update(
                self._settings.config,
                services,
                self._claims.devices,
                self._cluster.pod_networks(),
                self._unprotected.forwards,
            )

    def _find_dropping(self, unprotected: Sequence[Unprotected]) -> set[str]:
        findings = NodeFindings(unprotected, self._cluster.report(monotonic()), self._access.report)
        return set(dropping.find_peers(findings, self._links.by_peer, self._obstacles.for_link))

    def _on_restored(self, restored: list[str]) -> None:
        self._health.on_restored(restored)
        self._wake(wakeups.INTERFACES_RESTORED)

    async def _on_tailscale_peers(
        self, path: str, carried: Mapping[str, int], subnets: Mapping[str, Sequence[Network]]
    ) -> None:
        self._traffic.record_counters(path, carried, monotonic())
        self._core.on_tunnel_bytes(path, carried, monotonic())
        self._cluster.set_advertised_subnets(subnets)
        await self._poller.poll()

    def _show_status(self) -> None:
        self._notifier.status(
            systemd.status_line(self._links.all, self._core.controllers.broker_name, self._core.selector.moved)
        )


async def _release_memory() -> None:
    while True:
        await ticks.sleep(periods.RELEASE_MEMORY_S)
        memory.release_free_memory()


async def _cancel(tasks: Sequence[asyncio.Future[Any]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
