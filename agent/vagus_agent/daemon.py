"""The running agent, which connects the probes, MQTT, path selection and routing.

All decisions are made in failover/selector.py.

  probes ─► report ─► uplink        links, verifications ─► ┐
                      uplink ─► desired (signed) ─────────► conduct ─► steering, observed, events, state on disk
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import secrets
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic
from typing import Final

import msgspec

from vagus_agent.cluster.service import ClusterService
from vagus_agent.collectors.certificates import to_report
from vagus_agent.collectors.clock import read_clocks
from vagus_agent.collectors.clock_jumps import ClockJumpDetector
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_agent.collectors.kubernetes import KubernetesProbe
from vagus_agent.collectors.services import ServiceChecks
from vagus_agent.collectors.system import SystemProbe, boot_id, machine_hash
from vagus_agent.config import METERED_REPORT_FACTOR, Address, Config, Network, Peer
from vagus_agent.config import ReportConfig as OwnReport
from vagus_agent.diagnostics import facts as read_facts
from vagus_agent.diagnostics import status
from vagus_agent.diagnostics.obstacle_watch import ObstacleWatch
from vagus_agent.diagnostics.obstacles import AgentStatus
from vagus_agent.failover.saver import StateSaver, describe_cause
from vagus_agent.failover.selector import PathSelector
from vagus_agent.failover.state_file import SelectorState, StateFile
from vagus_agent.kernel import addresses
from vagus_agent.kernel.routes import Netlink, SteeringError
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.pace import PeerRanking
from vagus_agent.links.prober import Prober, TrafficGap, VerificationResult, is_cpu_starved
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_agent.overlay.localapi import TailscaleProbe
from vagus_agent.ports.service import PortService
from vagus_agent.routing.conntrack_flush import ConntrackFlush
from vagus_agent.routing.restorer import Restorer
from vagus_agent.routing.steering import Interfaces, Steering, SteeringOutcome
from vagus_agent.settings import fleet as fleet_settings
from vagus_agent.settings import reload
from vagus_agent.settings.loader import AgentKeys, ConfigError, load, load_keys, report_keys
from vagus_agent.unprotected.service import UnprotectedTraffic
from vagus_agent.uplink import report
from vagus_agent.uplink.client import Session, Uplink
from vagus_agent.uplink.membership import Membership
from vagus_agent.wireguard.service import WireGuardService
from vagus_protocol import __version__, messages, topics
from vagus_protocol.codec import Rejected, decode, encode
from vagus_protocol.messages import (
    BrokerAddress,
    ControllerPresence,
    Etcd,
    Event,
    EventKind,
    LinkState,
    Report,
    ReportSettings,
    Service,
    System,
    Tailscale,
    Unwritten,
)
from vagus_protocol.signing import open_redirect, open_sealed
from vagus_protocol.usability import ALIVE
from vagus_runtime import certificates, logs, memory, threads
from vagus_runtime.rate_limit import RateLimiter
from vagus_runtime.sdnotify import Notifier

log = logging.getLogger("vagus")

_TRAFFIC_POLL_S: Final = 1.0
_ROUTE_CHECK_S: Final = 2.0

_LOG_LEVELS: Final = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


def run(file: Path, config: Config, keys: AgentKeys) -> int:
    """Run the agent until SIGTERM or SIGINT, and return the exit code.

    `config` was loaded from `file`, which SIGHUP reloads.
    """
    memory.use_single_heap()
    try:
        return asyncio.run(Agent(file, config, keys).run())
    except (OSError, SteeringError) as error:
        log.error("%s", error.strerror if isinstance(error, OSError) and error.strerror else error)
        return 1


def _without_prefixes(config: Config) -> list[Peer]:
    return [msgspec.structs.replace(peer, prefixes=()) for peer in config.peers]


class Agent:
    def __init__(self, file: Path, config: Config, keys: AgentKeys) -> None:
        self.config = config
        self.keys = keys
        self.session = secrets.token_hex(8)
        self.boot_id = boot_id()
        self._file = file
        self._notifier = Notifier(os.environ)
        # The leading controllers that do not support variable probe intervals (release 0.1).
        self._unpaced: set[str] = set()
        self._tailscale_connections: dict[tuple[str, str], TailscaleConnection] = {}
        self._tailscale: Tailscale | None = None
        self._link_events = report.LinkEventFilter()
        self._session: Session | None = None
        self._event_seq = 0
        self._rejected = 0
        self._rate_limiter = RateLimiter()
        self._hanging: set[str] = set()
        self._unwritten: Unwritten | None = None
        self._timer: asyncio.TimerHandle | None = None
        # The peers listed in the settings file. `config` also includes the peers from the roster.
        self._configured_peers = config.peers
        self._report_keys = report_keys(file)
        self._fleet_report: ReportSettings | None = None
        # The leading controllers seen in this MQTT session, and whether each accepts compressed reports.
        self._leaders: dict[str, bool] = {}
        self._redirects: dict[BrokerAddress, None] = {}
        self._membership = Membership(config, keys.node)
        self._restorer = Restorer(config, partial(load, file, files=False))
        # Serializes changes of the configuration.
        self._config_lock = asyncio.Lock()
        self._steer_due = asyncio.Event()
        self._stop = asyncio.Event()
        self._reload_due = asyncio.Event()
        self._roster_changed = asyncio.Event()
        self._cluster = ClusterService(
            config, self._roster_changed.set, partial(self._warn_rate_limited, "cluster", EventKind.STEERING)
        )

    async def run(self) -> int:
        loop = self._loop = asyncio.get_running_loop()
        for signum in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signum, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._reload_due.set)
        restored = await threads.run("restorer", self._restorer.restore)
        if not await self._wait_for_addresses():
            return 0
        await self._membership.start()
        await self._cluster.start()
        self.config = self._with_dynamic_peers(self.config)
        self._cluster.reconfigure(self.config)
        now = monotonic()
        self._prober = Prober(self.config, self.keys.probe, secrets.randbits(64), now, random.random())
        self._system = SystemProbe(self.config.report, interfaces=[path.interface for path in self.config.paths])
        self._sockets = ProbeSockets(
            self.config,
            self._prober,
            self._on_changes,
            self._on_proof,
            monotonic,
            self._on_gap,
            self._system.sample_if_due,
        )
        self._links: dict[str, list[LinkMonitor]] = {}
        self._group_links()
        self._obstacles = ObstacleWatch(
            self.config,
            self._prober.links,
            self._describe_link,
            lambda: self._wireguard.faults,
            self._prober.routes,
            self._sockets.probe_soon,
        )
        self._selector = PathSelector(self.config, self._links, self.session, now)
        self._ports = PortService(self.config, self._links, lambda: self._carriers, self._sockets)
        self._unprotected = UnprotectedTraffic(
            self.config,
            pod_networks=self._cluster.pod_networks,
            open_connections=lambda: self._ports.open_connections,
            reachable=self._reachable_peers,
            send=lambda peer, message: self._sockets.enclose(peer, self._carriers.get(peer, ""), message),
            on_error=partial(self._warn_rate_limited, "unprotected", EventKind.STEERING),
        )
        self._ports.on_traffic_message = self._unprotected.on_message
        self._saver = StateSaver(StateFile(self.config.state_dir), lambda: self._selector.state)
        self._conntrack_flush = ConntrackFlush(
            self.config,
            partial(self._publish_event, EventKind.STEERING),
            partial(self._warn_rate_limited, "conntrack", EventKind.STEERING),
        )
        self._checks = ServiceChecks(self.config.checks, self.config.addresses, self._on_service_change)
        self._kubernetes = KubernetesProbe(self.config.kubernetes)
        self._wireguard = WireGuardService(self.config, self.keys.probe, self._report_restored)
        self._reconfigure_wireguard()
        self._ranking, self._traffic = PeerRanking(), TrafficWatch(self.config, self._links)
        # Set to query tailscaled ahead of schedule, when its tunnel carries new traffic.
        self._tailscale_due = asyncio.Event()
        brokers = [(broker.host, broker.port) for broker in self.config.mqtt.brokers if broker.tls]
        self._certificates = certificates.CertificateMonitor(brokers, self.config.mqtt, recheck_s=300.0)
        self._uplink = Uplink(
            self.config.mqtt,
            fleet=self.config.fleet,
            node=self.config.node,
            loop=loop,
            will=encode(report.last_will(self.config, self.session)),
            on_desired=self._on_desired,
            on_controllers=self._on_controllers,
            on_session=self._on_session,
            on_refused=partial(self._warn_rate_limited, "broker", EventKind.UPLINK),
            on_roster=self._on_roster if self.config.roster is not None else None,
        )
        self._uplink.set_brokers(fleet_settings.merge_brokers(self.config.mqtt, self._membership.roster))
        self._sockets.on_redirect = self._on_redirect
        self._steering = Steering(Netlink(self.config.steering), self.config, log)
        await self._steering.open()
        try:
            await self._adopt_kernel_routes()
            self._report_restored(restored)
            # Do this before the first probe, because it takes 0.1 s on a small machine.
            memory.freeze_objects()
            await self._poll_traffic()
            self._sockets.open()
            return await self._serve()
        finally:
            self._sockets.close()
            await self._steering.close()

    async def _wait_for_addresses(self) -> bool:
        """Wait until this node's service addresses exist. Return False if the agent was stopped in the meantime."""
        waiting = asyncio.ensure_future(
            addresses.wait_for_addresses(self.config.addresses, self._log_missing_addresses)
        )
        companions = [asyncio.ensure_future(self._stop.wait()), asyncio.ensure_future(self._watchdog_loop())]
        try:
            await asyncio.wait([waiting, *companions], return_when=asyncio.FIRST_COMPLETED)
            if waiting.done():
                waiting.result()
            return not self._stop.is_set()
        finally:
            for task in (waiting, *companions):
                task.cancel()
            await asyncio.gather(waiting, *companions, return_exceptions=True)

    def _log_missing_addresses(self, missing: Sequence[Address]) -> None:
        names = " and ".join(map(str, missing))
        remedy = "; ".join(f"ip addr add {address}/{address.max_prefixlen} dev lo" for address in missing)
        log.warning(
            "waiting for service address %s, which this machine does not have yet; to add it manually: %s",
            names,
            remedy,
        )
        self._notifier.status(f"waiting for service address {names}, which this machine does not have yet")
        # Report readiness now, because systemd would abort a start that takes minutes.
        self._notifier.ready()

    async def _adopt_kernel_routes(self) -> None:
        """Adopt the kernel's current routes, so that restarting the agent moves no traffic.

        After a reboot the kernel has no routes, and the state file supplies the last decisions.
        """
        state, load_error = await self._saver.load()
        if load_error:
            self._publish_event(EventKind.AGENT, load_error, logging.ERROR)
        elif state == SelectorState():
            self._prober.mark_new(self._prober.links, monotonic())
        self._selector.restore(state, await self._steering.installed_overrides(), monotonic())
        outcome = await self._steering.reconcile(self._selector.overrides, "start")
        self._selector.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, outcome.drift)

    async def _serve(self) -> int:
        self._publish_presence()
        self._apply_selector_outputs()
        self._uplink.start()
        etcd = None
        if self.config.etcd is not None:
            addresses = [str(address) for address in self.config.addresses]
            etcd = EtcdProbe(
                self.config.etcd, self._on_etcd_change, addresses, lambda host: read_facts.only_path(self.config, host)
            )
        if etcd is not None:
            etcd.start()
        loops = [
            self._report_loop(etcd),
            self._steer_loop(),
            self._saver.run(),
            self._steering.watch(self._on_outcome, self._on_interfaces, self._on_network_event),
            self._route_check_loop(),
            self._restorer.run(self._on_restored),
            self._watchdog_loop(),
            self._reload_loop(),
            self._checks.run(),
            self._kubernetes.run(),
            self._certificates.run(),
            self._obstacles.run(),
            self._ports.run(lambda: etcd.latest(monotonic()) if etcd is not None else None),
            status.serve(self.config, self._doctor_status),
            self._traffic_loop(),
            self._wireguard.run(),
            self._cluster.run(lambda: self._carriers),
            self._unprotected.run(),
            self._roster_loop(),
        ]
        if self.config.steering.flush_conntrack:
            loops.append(self._conntrack_flush.run())
        if self.config.roster is not None:
            loops.append(self._membership.run(self._publish_presence))
        if self.config.tailscale is not None:
            loops.append(self._tailscale_loop(TailscaleProbe(self.config.tailscale, self._other_networks())))
        tasks = [asyncio.ensure_future(loop) for loop in loops]
        stopping = asyncio.ensure_future(self._stop.wait())
        self._notifier.ready()
        log.info("%s is running: %d peers, paths %s", self.config.node, len(self._links), self._path_names())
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
            if self._timer is not None:
                self._timer.cancel()
            for task in (stopping, *tasks):
                task.cancel()
            await asyncio.gather(stopping, *tasks, return_exceptions=True)
            if etcd is not None:
                etcd.stop()
            await self._shut_down()

    async def _shut_down(self) -> None:
        overrides = self._selector.moved
        if overrides and self.config.on_stop == "clear":
            with suppress(SteeringError):
                for line in await self._steering.clear(overrides_only=True):
                    log.warning('on_stop = "clear": removed %s', line)
        elif overrides:
            names = ", ".join(f"{peer} by {path}" for peer, path in overrides.items())
            log.warning('keeping overrides (on_stop = "keep"): %s; vagus-agent routes clear removes them', names)
        await self._saver.finish()
        await self._uplink.stop(encode(report.stopped_presence(self.config, self.session)))

    # --- inputs ------------------------------------------------------------------------------------------------------

    def _on_changes(self, changes: Sequence[LinkChange]) -> None:
        for change in changes:
            if change.new is LinkState.DOWN:
                self._uplink.path_down(change.link.peer, change.link.path)
        now = monotonic()
        for link in dict.fromkeys(change.link for change in changes):
            if self._link_events.should_publish(link, self._links[link.peer]):
                self._event_seq += 1
                links = [self._describe_link(other, now) for other in self._links[link.peer]]
                self._uplink.publish_event(report.link_event(self.config, self.session, self._event_seq, link, links))
                log.info("%s to %s: %s (%s)", link.path, link.peer, link.state, link.reason)
        self._selector.on_links(now)
        self._apply_selector_outputs()

    def _on_proof(self, proof: VerificationResult) -> None:
        self._selector.on_proof(proof)
        self._apply_selector_outputs()

    def _on_gap(self, gap: TrafficGap) -> None:
        self._selector.on_gap(gap)
        self._apply_selector_outputs()

    def _on_desired(self, payload: bytes) -> None:
        if not payload:
            return
        message = open_sealed(payload, self.keys.node, self.config.fleet, self.config.node)
        if isinstance(message, Rejected):
            self._selector.on_rejected(message.reason, monotonic())
        else:
            self._selector.on_desired(message, monotonic())
            # Ignore the report settings in a replayed message.
            if (message.epoch, message.generation) >= self._selector.term:
                self._apply_fleet_report(message.report)
        self._apply_selector_outputs()

    def _apply_fleet_report(self, settings: ReportSettings | None) -> None:
        before, self._fleet_report = self._report_settings, settings
        if self._report_settings != before:
            self._system.reconfigure(self._report_settings)
            log.info("reporting by the fleet's settings: %s", self._report_settings)

    @property
    def _report_settings(self) -> OwnReport:
        return fleet_settings.merge_report(self.config.report, self._report_keys, self._fleet_report)

    def _on_redirect(self, datagram: bytes) -> bool:
        redirect = open_redirect(datagram, self.keys.node, self.config.fleet, self.config.node)
        if isinstance(redirect, Rejected):
            return False
        if self._session is None and self.config.roster is not None:
            # Keep all redirects rather than replacing the last one. Each new broker list restarts the search, beginning
            # with brokers that may be gone.
            self._redirects[redirect.broker] = None
            roster = self._membership.roster
            self._uplink.set_brokers(fleet_settings.merge_brokers(self.config.mqtt, roster, *self._redirects))
        return True

    def _on_roster(self, payload: bytes) -> None:
        refused = self._membership.receive(payload)
        if refused:
            self._warn_rate_limited("roster", EventKind.REFUSED, f"roster refused: {refused}")
        elif refused is not None:
            self._uplink.set_brokers(fleet_settings.merge_brokers(self.config.mqtt, self._membership.roster))
            self._roster_changed.set()

    def _on_controllers(self, topic: str, payload: bytes, retained: bool) -> None:
        parsed = topics.parse(topic)
        if not isinstance(parsed, topics.ControllerTopic):
            return
        presence = decode(payload, ControllerPresence) if payload else None
        if isinstance(presence, Rejected):
            self._warn_rate_limited("controllers", EventKind.REFUSED, f"{topic}: {presence.reason}")
            return
        if presence is not None and presence.leader and presence.online and not presence.paced:
            self._unpaced.add(parsed.controller)
        else:
            self._unpaced.discard(parsed.controller)
        if presence is not None and presence.leader and presence.online and not retained:
            self._leaders[parsed.controller] = presence.expands
        else:
            self._leaders.pop(parsed.controller, None)
        self._selector.on_controller(parsed.controller, presence, monotonic(), retained=retained)
        self._apply_selector_outputs()

    def _on_session(self, session: Session | None, reason: str) -> None:
        if session is None:
            log.warning("no broker: %s", reason)
        elif self._session is None or session.broker != self._session.broker:
            self._publish_event(EventKind.UPLINK, f"connected to broker {session.name}")
        self._session = session
        self._leaders.clear()
        self._certificates.check_soon()
        self._selector.on_session(session is not None, monotonic())
        self._apply_selector_outputs()

    def _on_interfaces(self, interfaces: Interfaces) -> None:
        self._sockets.interfaces_changed()

    def _on_network_event(self) -> None:
        self._sockets.read_mtus()
        self._restorer.wake()
        self._cluster.wake()
        self._obstacles.schedule_check()

    def _on_restored(self, restored: list[str]) -> None:
        self._report_restored(restored)
        self._wireguard.survey_now()
        self._sockets.interfaces_changed()

    def _report_restored(self, restored: list[str]) -> None:
        if restored:
            text = f"drift: restored what another program removed or changed: {', '.join(restored)}"
            self._publish_event(EventKind.DRIFT, text, logging.WARNING)

    def _on_outcome(self, outcome: SteeringOutcome) -> None:
        self._obstacles.schedule_check(urgent=bool(outcome.failed))
        self._selector.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, outcome.drift)
        self._set_pace()
        self._apply_selector_outputs()

    def _on_etcd_change(self, etcd: Etcd) -> None:
        """Publish an event for a change in etcd. This runs in the etcd probe's thread."""
        text = (
            f"etcd: term {etcd.term}, leader {etcd.leader_id or 'none'}" if etcd.answering else f"etcd: {etcd.reason}"
        )
        with suppress(RuntimeError):
            # A RuntimeError means that the event loop has closed, so the event cannot be published.
            self._loop.call_soon_threadsafe(self._publish_event, EventKind.ETCD, text)

    def _on_service_change(self, name: str, service: Service) -> None:
        text = f"{name} is responding again" if service.ok else f"{name}: {service.reason}"
        self._publish_event(EventKind.SERVICE, text, logging.INFO if service.ok else logging.WARNING, service.peer)

    # --- carrying out decisions --------------------------------------------------------------------------------------

    def _apply_selector_outputs(self) -> None:
        """Carry out the actions that path selection (`PathSelector`) requests. Call this after every input to it."""
        if self._selector.overrides != self._steering.overrides:
            self._steer_due.set()
        if self.config.steering.flush_conntrack:
            self._conntrack_flush.on_paths(self._selector.paths, self._selector.on_trial)
        for peer, path in self._selector.pop_measure_requests():
            self._sockets.measure(peer, path)
        for peer, path in self._selector.pop_verify_requests():
            self._sockets.verify(peer, path)
            self._ports.retest(peer, path)
            self._checks.verify(peer, partial(self._on_checks, peer, path))
        for event in self._selector.pop_events():
            self._publish_event(event.kind, event.text, _LOG_LEVELS[event.level], event.peer)
        if (observed := self._selector.pop_observed()) is not None:
            self._uplink.publish_retained("observed", encode(observed))
        if self._selector.pop_state() is not None:
            self._saver.save()
        if self._timer is not None:
            self._timer.cancel()
        due = self._selector.deadline
        self._timer = self._loop.call_at(due, self._tick) if due < inf else None

    def _on_checks(self, peer: str, path: str, failed: tuple[str, ...]) -> None:
        self._selector.on_checks(peer, path, failed)
        self._apply_selector_outputs()

    def _tick(self) -> None:
        self._selector.tick(monotonic())
        self._apply_selector_outputs()

    # --- loops ---------------------------------------------------------------------------------------------------

    async def _steer_loop(self) -> None:
        while True:
            await self._steer_due.wait()
            self._steer_due.clear()
            # Move all peers before reporting or verifying any of the moves.
            outcome: SteeringOutcome | None = None
            drift: tuple[str, ...] = ()
            for peer in tuple(self._links):
                # Read each peer's path just before applying it, because decisions may change while the kernel is busy.
                path = self._selector.overrides.get(peer)
                if path is not None and self._steering.overrides.get(peer) != path:
                    outcome = await self._steering.override(peer, path, self._selector.reason(peer))
                    drift += outcome.drift
            if outcome is not None:
                self._on_outcome(replace(outcome, drift=drift))

    async def _route_check_loop(self) -> None:
        while True:
            # If the kernel uses none of vagus's paths for a peer, check the path that it should use.
            paths = self._selector.overrides | {peer: path for peer, path in self._selector.paths.items() if path}
            alive = (link for link in self._prober.links if link.state not in (LinkState.UNKNOWN, LinkState.DOWN))
            self._sockets.check_routes({link.peer: link for link in alive if link.path == paths.get(link.peer)})
            await asyncio.sleep(min(self._prober.routes.deadline - monotonic(), _ROUTE_CHECK_S))

    async def _traffic_loop(self) -> None:
        while True:
            await asyncio.sleep(_TRAFFIC_POLL_S)
            await self._poll_traffic()

    async def _poll_traffic(self) -> None:
        in_use = await self._traffic.poll(self._carriers, monotonic())
        carried = in_use.keys() | self._traffic.connected
        self._wireguard.set_traffic({peer: path for peer, path in self._carriers.items() if peer in carried})
        self._prober.set_transports(self._transport, monotonic())
        self._prober.stale |= self._wireguard.fit_packets(self._prober.links, monotonic())
        self._ranking.update(in_use, self._traffic.members, self._links, monotonic())
        self._set_pace()
        tailscale = self.config.tailscale
        if (
            tailscale is not None
            and len(self._ranking.watched | self._ranking.busy) < len(self._links)
            and self._traffic.has_surged(tailscale.path, monotonic())
        ):
            self._tailscale_due.set()

    def _set_pace(self) -> None:
        self._sockets.set_pace(None if self._unpaced else self._ranking.watched, self._carriers, self._ranking.busy)

    @property
    def _carriers(self) -> dict[str, str]:
        """Map each peer to the path that currently carries its traffic."""
        return {peer: self._selector.paths.get(peer, links[0].path) for peer, links in self._links.items() if links}

    def _reachable_peers(self) -> set[str]:
        carriers = self._carriers
        return {link.peer for link in self._prober.links if link.state in ALIVE and link.path == carriers[link.peer]}

    async def _report_loop(self, etcd: EtcdProbe | None) -> None:
        seq = 0
        due = monotonic()
        clocks, schedule = ClockJumpDetector(), report.ReportSchedule()
        while True:
            system = await self._system.collect(monotonic())
            now = monotonic()
            self._report_hanging_sources(system)
            self._report_write_errors(self._saver.write_problem(now))
            if jump := clocks.check(*read_clocks()):
                self._publish_event(EventKind.AGENT, jump, logging.WARNING)
            base_s = self._report_interval_s()
            self._prober.set_starved(is_cpu_starved(system))
            member = etcd.latest(now) if etcd is not None else None
            self._traffic.update_etcd_members(member)
            if etcd is not None:
                etcd.reached = self._traffic.members_reached(self._carriers)
            if (interval := schedule.poll(base_s, system, member, now)) is not None:
                seq += 1
                payload = report.encode_report(self._build_report(seq, interval, system, member, now))
                # The Kubernetes Node list is sent rarely, so its size does not affect the report interval.
                nodes = self._kubernetes.pop_update(now)
                compress = len(self._prober.links) > report.FEW_LINKS and set(self._leaders.values()) == {True}
                full_payload = payload if nodes is None else report.with_nodes(payload, nodes)
                self._uplink.publish_report(full_payload, compress=compress)
                self._link_events.mark_published(self._prober.links)
                schedule.record_sent(len(payload), system, member, now)
            self._update_status(now)
            if not self._leaders and (roster := self._membership.roster) is not None and len(roster.brokers) > 1:
                self._uplink.return_soon()
            self._tick()
            due = max(due + base_s, now)
            self._system.schedule_samples(due, base_s)
            await asyncio.sleep(due - monotonic())

    def _build_report(self, seq: int, interval: float, system: System, etcd: Etcd | None, now: float) -> Report:
        return Report(
            v=1,
            node=self.config.node,
            session=self.session,
            seq=seq,
            boot_id=self.boot_id,
            interval_s=interval,
            lag_s=self._prober.pop_worst_lag(),
            system=system,
            links=tuple(self._describe_link(link, now) for link in self._prober.links),
            etcd=etcd,
            tailscale=self._tailscale,
            services=self._checks.latest(),
            epoch=self._selector.term[0],
            generation=self._selector.term[1],
            event_seq=self._event_seq,
            dropped_events=self._uplink.dropped_events,
            broker=self._session.name if self._session is not None else "",
            unwritten=self._unwritten,
            stalls=self._prober.stalls(now),
            relayed=self._wireguard.relayed,
            certificates=tuple(map(to_report, self._certificates.expiring())),
            pods=self._cluster.report(now),
            unprotected=self._unprotected.report(),
        )

    def _report_hanging_sources(self, system: System) -> None:
        """Publish one event when a metric source starts to hang, and another when it responds again."""
        hanging = {unread.what for unread in system.unread if unread.cause == "hangs"}
        for source in hanging - self._hanging:
            self._publish_event(
                EventKind.AGENT,
                f"{source} is not responding: its metrics are missing until it recovers",
                logging.WARNING,
            )
        for source in self._hanging - hanging:
            self._publish_event(EventKind.AGENT, f"{source} is responding again")
        self._hanging = hanging

    def _report_write_errors(self, unwritten: Unwritten | None) -> None:
        """Publish an event when the state file becomes unwritable, when the cause changes, and when it recovers."""
        before, self._unwritten = self._unwritten, unwritten
        if unwritten is not None and (before is None or before.cause != unwritten.cause):
            text = f"{unwritten.what} cannot be written: {describe_cause(unwritten.cause)}"
            text += "; after a restart an old decision could be accepted"
            self._publish_event(EventKind.AGENT, text, logging.WARNING)
        elif unwritten is None and before is not None:
            self._publish_event(EventKind.AGENT, f"{before.what} is writable again")

    def _report_interval_s(self) -> float:
        """Return the report interval, which is longer while reports travel over a metered path.

        Each report states its interval, so the controller does not mistake the longer gap for silence.
        """
        carrier = self._session.broker.path if self._session is not None else ""
        metered = any(path.metered and path.name == carrier for path in self.config.paths)
        return self._report_settings.interval_s * (METERED_REPORT_FACTOR if metered else 1)

    async def _tailscale_loop(self, probe: TailscaleProbe) -> None:
        settings = self.config.tailscale
        assert settings is not None
        while True:
            before = self._tailscale
            peers = {peer.name: peer.addresses for peer in self.config.peers}
            self._tailscale, connections, carried = await probe.read(peers, self._cluster.kept_out)
            self._traffic.record_counters(settings.path, carried, monotonic())
            self._cluster.set_advertised_subnets({peer: connection.subnets for peer, connection in connections.items()})
            await self._poll_traffic()
            self._tailscale_connections = {
                (peer, settings.path): connection for peer, connection in connections.items()
            }
            if before is not None and (before.backend_state, before.error) != (
                self._tailscale.backend_state,
                self._tailscale.error,
            ):
                text = self._tailscale.error or f"backend is {self._tailscale.backend_state}"
                self._publish_event(EventKind.TAILSCALE, f"tailscale: {text}", logging.WARNING)
                self._obstacles.schedule_check()
            if before is not None and before.exit_node != self._tailscale.exit_node:
                # An exit node captures all traffic without a specific route, which may include the other paths'
                # tunnels.
                self._obstacles.schedule_check()
            self._tailscale_due.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._tailscale_due.wait(), settings.interval_s)

    async def _reload_loop(self) -> None:
        """Reload the configuration on SIGHUP.

        Every change that needs no restart is applied. If the file has an error, nothing is applied.
        """
        while True:
            await self._reload_due.wait()
            self._reload_due.clear()
            self._notifier.reloading(monotonic())
            try:
                config, keys, self._report_keys = await threads.run("reload", self._load_files)
            except ConfigError as error:
                for message in error.errors:
                    log.error("%s", message)
                text = f"reload failed, keeping the old configuration: {error.brief}"
                self._publish_event(EventKind.AGENT, text, logging.ERROR)
            else:
                async with self._config_lock:
                    plan = reload.plan(self.config, self._with_dynamic_peers(config))
                    if "peers" not in plan.needs_restart:
                        self._configured_peers = config.peers
                    if plan.changed:
                        await self._apply_config(plan.config)
                    self._system.reconfigure(self._report_settings)
                needs_restart = plan.needs_restart + (() if keys == self.keys else ("the keys in keys_file",))
                if needs_restart:
                    self._publish_event(
                        EventKind.AGENT, f"restart required to apply: {', '.join(needs_restart)}", logging.WARNING
                    )
                changed = ", ".join(plan.changed) or "nothing that can be applied without a restart"
                self._publish_event(EventKind.AGENT, f"configuration reloaded; changed: {changed}")
            self._notifier.ready()

    async def _roster_loop(self) -> None:
        """Add and remove peers and their pod subnets as the fleet's roster changes. No other setting is affected."""
        while True:
            await self._roster_changed.wait()
            self._roster_changed.clear()
            async with self._config_lock:
                before = {peer.name for peer in self.config.peers}
                config = self._with_dynamic_peers(msgspec.structs.replace(self.config, peers=self._configured_peers))
                if config == self.config:
                    continue
                pods_only = _without_prefixes(config) == _without_prefixes(self.config)
                await self._apply_config(config)
            if pods_only:
                continue
            after = {peer.name for peer in config.peers}
            changes = [f"{name} was added" for name in sorted(after - before)]
            changes += [f"{name} was removed" for name in sorted(before - after)]
            self._publish_event(
                EventKind.AGENT, f"the fleet's roster changed: {', '.join(changes) or 'addresses of peers'}"
            )

    def _with_dynamic_peers(self, config: Config) -> Config:
        """Return `config` extended with the peers from the roster and with the pod subnets of all peers."""
        return self._cluster.add_pod_prefixes(self._membership.add_peers(config))

    def _doctor_status(self) -> AgentStatus:
        self._unprotected.check_soon()
        answer = self._ports.add_to(self._obstacles.doctor_status())
        return replace(answer, pods=self._cluster.report(monotonic()), unprotected=self._unprotected.report() or ())

    def _load_files(self) -> tuple[Config, AgentKeys, frozenset[str]]:
        config = load(self._file, files=True)
        return config, load_keys(config), report_keys(self._file)

    async def _apply_config(self, config: Config) -> None:
        """Switch to `config`. Update the routes first, then all components without yielding to the event loop."""
        paths_by_peer = {peer.name: config.paths_to(peer) for peer in config.peers}
        valid_overrides = {
            peer: path
            for peer, path in self._selector.overrides.items()
            if any(path == offered.name for offered in paths_by_peer.get(peer, ()))
        }
        outcome = await self._steering.reconfigure(config, valid_overrides)
        self.config = config
        now = monotonic()
        logs.set_level(config.log_level)
        self._prober.reconfigure(config, now, random.random())
        self._group_links()
        self._selector.reconfigure(config, now)
        self._checks.reconfigure(config.checks)
        self._obstacles.reconfigure(config)
        self._traffic.reconfigure(config)
        self._ports.reconfigure(config)
        self._reconfigure_wireguard()
        self._conntrack_flush.reconfigure(config)
        self._cluster.reconfigure(config)
        self._unprotected.reconfigure(config)
        self._publish_presence()
        self._sockets.reconfigure(config)
        self._on_outcome(outcome)

    async def _watchdog_loop(self) -> None:
        """Notify systemd's watchdog regularly, to show that the event loop is running."""
        while True:
            self._notifier.watchdog()
            await asyncio.sleep(self._notifier.watchdog_interval_s or 3600.0)

    def _update_status(self, now: float) -> None:
        alive = sum(link.state in (LinkState.UP, LinkState.DEGRADED) for link in self._prober.links)
        moved = self._selector.moved
        self._notifier.status(
            f"{alive} of {len(self._prober.links)} links up; "
            f"broker {self._session.name if self._session is not None else 'none'}"
            + (f"; on another path: {', '.join(moved)}" if moved else "")
        )
        if self._prober.rejected > self._rejected:
            count = self._prober.rejected - self._rejected
            text = "datagrams on the probe port from outside this fleet"
            if self._warn_rate_limited("probes", EventKind.REFUSED, text, f"{count} "):
                self._rejected = self._prober.rejected

    # --- outputs -----------------------------------------------------------------------------------------------------

    def _publish_presence(self) -> None:
        presence = report.online_presence(
            self.config, self.session, self.boot_id, __version__, machine_hash(), self._membership.card
        )
        self._uplink.publish_retained("presence", encode(presence))

    def _transport(self, link: LinkMonitor) -> tuple[str, str]:
        if (overlay := self._tailscale_connections.get((link.peer, link.path))) is not None:
            return overlay.transport or "", overlay.relayed_by
        transport, relay = self._wireguard.transport(link.peer, link.path)
        return transport or "", relay

    def _describe_link(self, link: LinkMonitor, now: float) -> messages.Link:
        obstacles = [*self._ports.obstacles(link), *self._obstacles.for_link(link)]
        described = report.describe_link(
            link, now, self._selector.paths.get(link.peer, ""), self._tailscale_connections, obstacles
        )
        transport, relay = self._wireguard.transport(link.peer, link.path)
        return msgspec.structs.replace(described, transport=transport, relayed_by=relay) if transport else described

    def _publish_event(self, kind: EventKind, text: str, level: int = logging.INFO, peer: str = "") -> None:
        log.log(level, "%s", text)
        self._event_seq += 1
        self._uplink.publish_event(
            Event(
                v=1,
                node=self.config.node,
                session=self.session,
                seq=self._event_seq,
                kind=kind,
                text=text[:1000],
                warning=level > logging.INFO,
                peer=peer,
            )
        )

    def _warn_rate_limited(self, subject: str, kind: EventKind, text: str, prefix: str = "") -> bool:
        """Publish a warning unless it was published recently, and return whether it was published."""
        notice = self._rate_limiter.admit(subject, text, monotonic())
        if notice is not None:
            self._publish_event(kind, notice + prefix + text, logging.WARNING)
        return notice is not None

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _group_links(self) -> None:
        """Group the links by peer in path order. The dict is updated in place, because `PathSelector` shares it."""
        self._links.clear()
        for peer in self.config.peers:
            self._links[peer.name] = [link for link in self._prober.links if link.peer == peer.name]

    def _other_networks(self) -> Mapping[str, Sequence[Network]]:
        assert self.config.tailscale is not None
        return {path.name: path.networks for path in self.config.paths if path.name != self.config.tailscale.path}

    def _reconfigure_wireguard(self) -> None:
        self._wireguard.reconfigure(self.config, [peer.name for peer in self._configured_peers])

    def _path_names(self) -> str:
        return ", ".join(path.name for path in self.config.paths)
