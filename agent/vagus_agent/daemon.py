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
from vagus_agent.collectors.certificates import reported
from vagus_agent.collectors.clock import moment
from vagus_agent.collectors.clock_jumps import Clocks
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_agent.collectors.kubernetes import KubernetesProbe
from vagus_agent.collectors.services import ServiceChecks
from vagus_agent.collectors.system import SystemProbe, boot_id, machine
from vagus_agent.config import METERED_REPORT_FACTOR, Address, Config, Network, Peer
from vagus_agent.config import Report as OwnReport
from vagus_agent.diagnostics import facts as read_facts
from vagus_agent.diagnostics import status
from vagus_agent.diagnostics.obstacle_watch import ObstacleWatch
from vagus_agent.diagnostics.obstacles import Status
from vagus_agent.failover.saver import Saver, why
from vagus_agent.failover.selector import Conduct
from vagus_agent.failover.state_file import State, StateFile
from vagus_agent.kernel import addresses
from vagus_agent.kernel.routes import Netlink, SteeringError
from vagus_agent.links.link import Change, Link
from vagus_agent.links.pace import Watch
from vagus_agent.links.prober import Gap, Prober, Proof, starved
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.overlay.checks import Connection
from vagus_agent.overlay.localapi import TailscaleProbe
from vagus_agent.ports.service import Ports
from vagus_agent.routing.conntrack_flush import ConntrackFlush
from vagus_agent.routing.restorer import Restorer
from vagus_agent.routing.steering import Interfaces, Outcome, Steering
from vagus_agent.settings import fleet as fleet_settings
from vagus_agent.settings import reload
from vagus_agent.settings.loader import ConfigError, Keys, load, load_keys, report_keys
from vagus_agent.unprotected.service import UnprotectedTraffic
from vagus_agent.uplink import report
from vagus_agent.uplink.client import Session, Uplink
from vagus_agent.uplink.membership import Membership
from vagus_agent.wireguard.service import WireGuard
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
from vagus_runtime.rate_limit import Complaints
from vagus_runtime.sdnotify import Notifier

log = logging.getLogger("vagus")

_LOOK_FOR_TRAFFIC_S: Final = 1.0
_CHECK_ROUTES_S: Final = 2.0

_LEVELS: Final = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


def run(file: Path, config: Config, keys: Keys) -> int:
    """Run the agent until SIGTERM or SIGINT, and return the exit code.

    `config` was loaded from `file`, which SIGHUP reloads.
    """
    memory.one_heap()
    try:
        return asyncio.run(Agent(file, config, keys).run())
    except (OSError, SteeringError) as error:
        log.error("%s", error.strerror if isinstance(error, OSError) and error.strerror else error)
        return 1


def _without_prefixes(config: Config) -> list[Peer]:
    return [msgspec.structs.replace(peer, prefixes=()) for peer in config.peers]


class Agent:
    def __init__(self, file: Path, config: Config, keys: Keys) -> None:
        self.config = config
        self.keys = keys
        self.session = secrets.token_hex(8)
        self.boot_id = boot_id()
        self._file = file
        self._notifier = Notifier(os.environ)
        # The leading controllers that do not support variable probe intervals (release 0.1).
        self._unpaced: set[str] = set()
        self._relays: dict[tuple[str, str], Connection] = {}
        self._tailscale: Tailscale | None = None
        self._announcer = report.Announcer()
        self._session: Session | None = None
        self._event_seq = 0
        self._rejected = 0
        self._complaints = Complaints()
        self._hanging: set[str] = set()
        self._unwritten: Unwritten | None = None
        self._timer: asyncio.TimerHandle | None = None
        # The peers listed in the settings file. `config` also includes the peers from the roster.
        self._own_peers = config.peers
        self._report_keys = report_keys(file)
        self._fleet_report: ReportSettings | None = None
        # The leading controllers seen in this MQTT session, and whether each accepts compressed reports.
        self._leaders: dict[str, bool] = {}
        self._redirects: dict[BrokerAddress, None] = {}
        self._membership = Membership(config, keys.node)
        self._restorer = Restorer(config, partial(load, file, files=False))
        # Serializes changes of the configuration.
        self._changing = asyncio.Lock()
        self._steer = asyncio.Event()
        self._stop = asyncio.Event()
        self._reread = asyncio.Event()
        self._roster_news = asyncio.Event()
        self._cluster = ClusterService(
            config, self._roster_news.set, partial(self._complain, "cluster", EventKind.STEERING)
        )

    async def run(self) -> int:
        loop = self._loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._reread.set)
        restored = await threads.run("restorer", self._restorer.restore)
        if not await self._addresses_there():
            return 0
        await self._membership.start()
        await self._cluster.start()
        self.config = self._joined(self.config)
        self._cluster.reconfigure(self.config)
        now = monotonic()
        self._prober = Prober(self.config, self.keys.probe, secrets.randbits(64), now, random.random())
        self._system = SystemProbe(self.config.report, interfaces=[path.interface for path in self.config.paths])
        self._sockets = ProbeSockets(
            self.config, self._prober, self._on_changes, self._on_proof, monotonic, self._on_gap, self._system.awake
        )
        self._links: dict[str, list[Link]] = {}
        self._sort_links()
        self._obstacles = ObstacleWatch(
            self.config,
            self._prober.links,
            self._describe,
            lambda: self._wireguard.faults,
            self._prober.routes,
            self._sockets.ask,
        )
        self._conduct = Conduct(self.config, self._links, self.session, now)
        self._ports = Ports(self.config, self._links, lambda: self._carriers, self._sockets)
        self._unprotected = UnprotectedTraffic(
            self.config,
            pod_networks=self._cluster.pod_networks,
            open_connections=lambda: self._ports.open_connections,
            reachable=self._reachable_peers,
            send=lambda peer, message: self._sockets.enclose(peer, self._carriers.get(peer, ""), message),
            on_error=partial(self._complain, "unprotected", EventKind.STEERING),
        )
        self._ports.on_traffic_message = self._unprotected.on_message
        self._saver = Saver(StateFile(self.config.state_dir), lambda: self._conduct.state)
        self._flush = ConntrackFlush(
            self.config,
            partial(self._tell, EventKind.STEERING),
            partial(self._complain, "conntrack", EventKind.STEERING),
        )
        self._checks = ServiceChecks(self.config.checks, self.config.addresses, self._service_changed)
        self._kubernetes = KubernetesProbe(self.config.kubernetes)
        self._wireguard = WireGuard(self.config, self.keys.probe, self._tell_restored)
        self._keep_tunnels()
        self._watch, self._traffic = Watch(), TrafficWatch(self.config, self._links)
        # Set to query tailscaled ahead of schedule, when its tunnel carries new traffic.
        self._ask_tailscale = asyncio.Event()
        brokers = [(each.host, each.port) for each in self.config.mqtt.brokers if each.tls]
        self._certificates = certificates.Watch(brokers, self.config.mqtt, recheck_s=300.0)
        self._uplink = Uplink(
            self.config.mqtt,
            fleet=self.config.fleet,
            node=self.config.node,
            loop=loop,
            will=encode(report.last_will(self.config, self.session)),
            on_desired=self._on_desired,
            on_controllers=self._on_controllers,
            on_session=self._on_session,
            on_refused=partial(self._complain, "broker", EventKind.UPLINK),
            on_roster=self._on_roster if self.config.roster is not None else None,
        )
        self._uplink.set_brokers(fleet_settings.brokers(self.config.mqtt, self._membership.roster))
        self._sockets.on_redirect = self._on_redirect
        self._steering = Steering(Netlink(self.config.steering), self.config, log)
        await self._steering.open()
        try:
            await self._take_over()
            self._tell_restored(restored)
            # Do this before the first probe, because it takes 0.1 s on a small machine.
            memory.settle()
            await self._look_for_traffic()
            self._sockets.open()
            return await self._serve()
        finally:
            self._sockets.close()
            await self._steering.close()

    async def _addresses_there(self) -> bool:
        """Wait until this node's service addresses exist. Return False if the agent was stopped in the meantime."""
        waiting = asyncio.ensure_future(addresses.until_there(self.config.addresses, self._say_absent))
        beside = [asyncio.ensure_future(self._stop.wait()), asyncio.ensure_future(self._watchdog_loop())]
        try:
            await asyncio.wait([waiting, *beside], return_when=asyncio.FIRST_COMPLETED)
            if waiting.done():
                waiting.result()
            return not self._stop.is_set()
        finally:
            for task in (waiting, *beside):
                task.cancel()
            await asyncio.gather(waiting, *beside, return_exceptions=True)

    def _say_absent(self, missing: Sequence[Address]) -> None:
        names = " and ".join(map(str, missing))
        remedy = "; ".join(f"ip addr add {each}/{each.max_prefixlen} dev lo" for each in missing)
        log.warning(
            "waiting for service address %s, which this machine does not have yet; to add it manually: %s",
            names,
            remedy,
        )
        self._notifier.status(f"waiting for service address {names}, which this machine does not have yet")
        # Report readiness now, because systemd would abort a start that takes minutes.
        self._notifier.ready()

    async def _take_over(self) -> None:
        """Adopt the kernel's current routes, so that restarting the agent moves no traffic.

        After a reboot the kernel has no routes, and the state file supplies the last decisions.
        """
        state, trouble = await self._saver.load()
        if trouble:
            self._tell(EventKind.AGENT, trouble, logging.ERROR)
        elif state == State():
            self._prober.introduce(self._prober.links, monotonic())
        self._conduct.restore(state, await self._steering.standing_overrides(), monotonic())
        outcome = await self._steering.reconcile(self._conduct.overrides, "start")
        self._conduct.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, outcome.drift)

    async def _serve(self) -> int:
        self._introduce()
        self._follow()
        self._uplink.start()
        etcd = None
        if self.config.etcd is not None:
            addresses = [str(each) for each in self.config.addresses]
            etcd = EtcdProbe(
                self.config.etcd, self._etcd_changed, addresses, lambda host: read_facts.only_path(self.config, host)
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
            status.serve(self.config, self._answer_doctor),
            self._watch_loop(),
            self._wireguard.run(),
            self._cluster.run(lambda: self._carriers),
            self._unprotected.run(),
            self._roster_loop(),
        ]
        if self.config.steering.flush_conntrack:
            loops.append(self._flush.run())
        if self.config.roster is not None:
            loops.append(self._membership.run(self._introduce))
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
            await self._leave()

    async def _leave(self) -> None:
        overrides = self._conduct.moved
        if overrides and self.config.on_stop == "clear":
            with suppress(SteeringError):
                for line in await self._steering.clear(overrides_only=True):
                    log.warning('on_stop = "clear": removed %s', line)
        elif overrides:
            names = ", ".join(f"{peer} by {path}" for peer, path in overrides.items())
            log.warning('keeping overrides (on_stop = "keep"): %s; vagus-agent routes clear removes them', names)
        await self._saver.finish()
        await self._uplink.stop(encode(report.goodbye(self.config, self.session)))

    # --- inputs ------------------------------------------------------------------------------------------------------

    def _on_changes(self, changes: Sequence[Change]) -> None:
        for change in changes:
            if change.new is LinkState.DOWN:
                self._uplink.path_down(change.link.peer, change.link.path)
        now = monotonic()
        for link in dict.fromkeys(change.link for change in changes):
            if self._announcer.news(link, self._links[link.peer]):
                self._event_seq += 1
                links = [self._describe(other, now) for other in self._links[link.peer]]
                self._uplink.publish_event(report.link_event(self.config, self.session, self._event_seq, link, links))
                log.info("%s to %s: %s (%s)", link.path, link.peer, link.state, link.reason)
        self._conduct.on_links(now)
        self._follow()

    def _on_proof(self, proof: Proof) -> None:
        self._conduct.on_proof(proof)
        self._follow()

    def _on_gap(self, gap: Gap) -> None:
        self._conduct.on_gap(gap)
        self._follow()

    def _on_desired(self, payload: bytes) -> None:
        if not payload:
            return
        message = open_sealed(payload, self.keys.node, self.config.fleet, self.config.node)
        if isinstance(message, Rejected):
            self._conduct.on_rejected(message.reason, monotonic())
        else:
            self._conduct.on_desired(message, monotonic())
            # Ignore the report settings in a replayed message.
            if (message.epoch, message.generation) >= self._conduct.term:
                self._take_fleet_report(message.report)
        self._follow()

    def _take_fleet_report(self, settings: ReportSettings | None) -> None:
        before, self._fleet_report = self._reporting, settings
        if self._reporting != before:
            self._system.reconfigure(self._reporting)
            log.info("reporting by the fleet's settings: %s", self._reporting)

    @property
    def _reporting(self) -> OwnReport:
        return fleet_settings.report(self.config.report, self._report_keys, self._fleet_report)

    def _on_redirect(self, datagram: bytes) -> bool:
        redirect = open_redirect(datagram, self.keys.node, self.config.fleet, self.config.node)
        if isinstance(redirect, Rejected):
            return False
        if self._session is None and self.config.roster is not None:
            # Keep all redirects rather than replacing the last one. Each new broker list restarts the search, beginning
            # with brokers that may be gone.
            self._redirects[redirect.broker] = None
            roster = self._membership.roster
            self._uplink.set_brokers(fleet_settings.brokers(self.config.mqtt, roster, *self._redirects))
        return True

    def _on_roster(self, payload: bytes) -> None:
        refused = self._membership.take(payload)
        if refused:
            self._complain("roster", EventKind.REFUSED, f"roster refused: {refused}")
        elif refused is not None:
            self._uplink.set_brokers(fleet_settings.brokers(self.config.mqtt, self._membership.roster))
            self._roster_news.set()

    def _on_controllers(self, topic: str, payload: bytes, retained: bool) -> None:
        where = topics.parse(topic)
        if not isinstance(where, topics.ControllerTopic):
            return
        presence = decode(payload, ControllerPresence) if payload else None
        if isinstance(presence, Rejected):
            self._complain("controllers", EventKind.REFUSED, f"{topic}: {presence.reason}")
            return
        if presence is not None and presence.leader and presence.online and not presence.paced:
            self._unpaced.add(where.controller)
        else:
            self._unpaced.discard(where.controller)
        if presence is not None and presence.leader and presence.online and not retained:
            self._leaders[where.controller] = presence.expands
        else:
            self._leaders.pop(where.controller, None)
        self._conduct.on_controller(where.controller, presence, monotonic(), retained=retained)
        self._follow()

    def _on_session(self, session: Session | None, reason: str) -> None:
        if session is None:
            log.warning("no broker: %s", reason)
        elif self._session is None or session.broker != self._session.broker:
            self._tell(EventKind.UPLINK, f"connected to broker {session.name}")
        self._session = session
        self._leaders.clear()
        self._certificates.check_soon()
        self._conduct.on_session(session is not None, monotonic())
        self._follow()

    def _on_interfaces(self, interfaces: Interfaces) -> None:
        self._sockets.interfaces_changed()

    def _on_network_event(self) -> None:
        self._sockets.read_mtus()
        self._restorer.wake()
        self._cluster.wake()
        self._obstacles.look_again()

    def _on_restored(self, restored: list[str]) -> None:
        self._tell_restored(restored)
        self._wireguard.survey_now()
        self._sockets.interfaces_changed()

    def _tell_restored(self, restored: list[str]) -> None:
        if restored:
            text = f"drift: restored what another program removed or changed: {', '.join(restored)}"
            self._tell(EventKind.DRIFT, text, logging.WARNING)

    def _on_outcome(self, outcome: Outcome) -> None:
        self._obstacles.look_again(urgent=bool(outcome.failed))
        self._conduct.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, outcome.drift)
        self._set_pace()
        self._follow()

    def _etcd_changed(self, etcd: Etcd) -> None:
        """Publish an event for a change in etcd. This runs in the etcd probe's thread."""
        text = (
            f"etcd: term {etcd.term}, leader {etcd.leader_id or 'none'}" if etcd.answering else f"etcd: {etcd.reason}"
        )
        with suppress(RuntimeError):
            # A RuntimeError means that the event loop has closed, so the event cannot be published.
            self._loop.call_soon_threadsafe(self._tell, EventKind.ETCD, text)

    def _service_changed(self, name: str, service: Service) -> None:
        text = f"{name} is responding again" if service.ok else f"{name}: {service.reason}"
        self._tell(EventKind.SERVICE, text, logging.INFO if service.ok else logging.WARNING, service.peer)

    # --- carrying out decisions --------------------------------------------------------------------------------------

    def _follow(self) -> None:
        """Carry out the actions that path selection (`Conduct`) requests. Call this after every input to it."""
        if self._conduct.overrides != self._steering.overrides:
            self._steer.set()
        if self.config.steering.flush_conntrack:
            self._flush.on_paths(self._conduct.paths, self._conduct.on_trial)
        for peer, path in self._conduct.take_measure():
            self._sockets.measure(peer, path)
        for peer, path in self._conduct.take_verify():
            self._sockets.verify(peer, path)
            self._ports.reprove(peer, path)
            self._checks.verify(peer, partial(self._on_checks, peer, path))
        for note in self._conduct.take_notes():
            self._tell(note.kind, note.text, _LEVELS[note.level], note.peer)
        if (observed := self._conduct.take_observed()) is not None:
            self._uplink.publish_retained("observed", encode(observed))
        if self._conduct.take_state() is not None:
            self._saver.save()
        if self._timer is not None:
            self._timer.cancel()
        due = self._conduct.deadline
        self._timer = self._loop.call_at(due, self._tick) if due < inf else None

    def _on_checks(self, peer: str, path: str, failed: tuple[str, ...]) -> None:
        self._conduct.on_checks(peer, path, failed)
        self._follow()

    def _tick(self) -> None:
        self._conduct.tick(monotonic())
        self._follow()

    # --- loops ---------------------------------------------------------------------------------------------------

    async def _steer_loop(self) -> None:
        while True:
            await self._steer.wait()
            self._steer.clear()
            # Move all peers before reporting or verifying any of the moves.
            outcome: Outcome | None = None
            drift: tuple[str, ...] = ()
            for peer in tuple(self._links):
                # Read each peer's path just before applying it, because decisions may change while the kernel is busy.
                path = self._conduct.overrides.get(peer)
                if path is not None and self._steering.overrides.get(peer) != path:
                    outcome = await self._steering.override(peer, path, self._conduct.reason(peer))
                    drift += outcome.drift
            if outcome is not None:
                self._on_outcome(replace(outcome, drift=drift))

    async def _route_check_loop(self) -> None:
        while True:
            # If the kernel uses none of vagus's paths for a peer, check the path that it should use.
            paths = self._conduct.overrides | {peer: path for peer, path in self._conduct.paths.items() if path}
            alive = (link for link in self._prober.links if link.state not in (LinkState.UNKNOWN, LinkState.DOWN))
            self._sockets.check_routes({link.peer: link for link in alive if link.path == paths.get(link.peer)})
            await asyncio.sleep(min(self._prober.routes.deadline - monotonic(), _CHECK_ROUTES_S))

    async def _watch_loop(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_FOR_TRAFFIC_S)
            await self._look_for_traffic()

    async def _look_for_traffic(self) -> None:
        in_use = await self._traffic.look(self._carriers, monotonic())
        carried = in_use.keys() | self._traffic.connected
        self._wireguard.set_traffic({peer: path for peer, path in self._carriers.items() if peer in carried})
        self._prober.set_transports(self._transport, monotonic())
        self._prober.stale |= self._wireguard.fit_packets(self._prober.links, monotonic())
        self._watch.look(in_use, self._traffic.members, self._links, monotonic())
        self._set_pace()
        tailscale = self.config.tailscale
        if (
            tailscale is not None
            and len(self._watch.watched | self._watch.busy) < len(self._links)
            and self._traffic.is_news(tailscale.path, monotonic())
        ):
            self._ask_tailscale.set()

    def _set_pace(self) -> None:
        self._sockets.set_pace(None if self._unpaced else self._watch.watched, self._carriers, self._watch.busy)

    @property
    def _carriers(self) -> dict[str, str]:
        """Map each peer to the path that currently carries its traffic."""
        return {peer: self._conduct.paths.get(peer, links[0].path) for peer, links in self._links.items() if links}

    def _reachable_peers(self) -> set[str]:
        carriers = self._carriers
        return {link.peer for link in self._prober.links if link.state in ALIVE and link.path == carriers[link.peer]}

    async def _report_loop(self, etcd: EtcdProbe | None) -> None:
        seq = 0
        due = monotonic()
        clocks, rhythm = Clocks(), report.Rhythm()
        while True:
            system = await self._system.answers(monotonic())
            now = monotonic()
            self._tell_unread(system)
            self._tell_unwritten(self._saver.trouble(now))
            if jumped := clocks.look(*moment()):
                self._tell(EventKind.AGENT, jumped, logging.WARNING)
            usual = self._report_interval_s()
            self._prober.starve(starved(system))
            member = etcd.latest(now) if etcd is not None else None
            self._traffic.see_etcd(member)
            if etcd is not None:
                etcd.reached = self._traffic.members_reached(self._carriers)
            if (interval := rhythm.look(usual, system, member, now)) is not None:
                seq += 1
                payload = report.payload(self._report(seq, interval, system, member, now))
                # The Kubernetes Node list is sent rarely, so its size does not affect the report interval.
                nodes = self._kubernetes.take(now)
                compress = len(self._prober.links) > report.FEW_LINKS and set(self._leaders.values()) == {True}
                whole = payload if nodes is None else report.with_nodes(payload, nodes)
                self._uplink.publish_report(whole, compress=compress)
                self._announcer.told(self._prober.links)
                rhythm.sent(len(payload), system, member, now)
            self._status(now)
            if not self._leaders and (roster := self._membership.roster) is not None and len(roster.brokers) > 1:
                self._uplink.hurry()
            self._tick()
            due = max(due + usual, now)
            self._system.expect(due, usual)
            await asyncio.sleep(due - monotonic())

    def _report(self, seq: int, interval: float, system: System, etcd: Etcd | None, now: float) -> Report:
        return Report(
            v=1,
            node=self.config.node,
            session=self.session,
            seq=seq,
            boot_id=self.boot_id,
            interval_s=interval,
            lag_s=self._prober.take_worst_lag(),
            system=system,
            links=tuple(self._describe(link, now) for link in self._prober.links),
            etcd=etcd,
            tailscale=self._tailscale,
            services=self._checks.latest(),
            epoch=self._conduct.term[0],
            generation=self._conduct.term[1],
            event_seq=self._event_seq,
            dropped_events=self._uplink.dropped_events,
            broker=self._session.name if self._session is not None else "",
            unwritten=self._unwritten,
            stalls=self._prober.stalls(now),
            relayed=self._wireguard.relayed,
            certificates=tuple(map(reported, self._certificates.expiring())),
            pods=self._cluster.report(now),
            unprotected=self._unprotected.report(),
        )

    def _tell_unread(self, system: System) -> None:
        """Publish one event when a metric source starts to hang, and another when it responds again."""
        hanging = {each.what for each in system.unread if each.cause == "hangs"}
        for what in hanging - self._hanging:
            self._tell(
                EventKind.AGENT, f"{what} is not responding: its metrics are missing until it recovers", logging.WARNING
            )
        for what in self._hanging - hanging:
            self._tell(EventKind.AGENT, f"{what} is responding again")
        self._hanging = hanging

    def _tell_unwritten(self, trouble: Unwritten | None) -> None:
        """Publish an event when the state file becomes unwritable, when the cause changes, and when it recovers."""
        before, self._unwritten = self._unwritten, trouble
        if trouble is not None and (before is None or before.cause != trouble.cause):
            text = f"{trouble.what} cannot be written: {why(trouble.cause)}"
            text += "; after a restart an old decision could be accepted"
            self._tell(EventKind.AGENT, text, logging.WARNING)
        elif trouble is None and before is not None:
            self._tell(EventKind.AGENT, f"{before.what} is writable again")

    def _report_interval_s(self) -> float:
        """Return the report interval, which is longer while reports travel over a metered path.

        Each report states its interval, so the controller does not mistake the longer gap for silence.
        """
        carrier = self._session.broker.path if self._session is not None else ""
        metered = any(path.metered and path.name == carrier for path in self.config.paths)
        return self._reporting.interval_s * (METERED_REPORT_FACTOR if metered else 1)

    async def _tailscale_loop(self, probe: TailscaleProbe) -> None:
        settings = self.config.tailscale
        assert settings is not None
        while True:
            before = self._tailscale
            peers = {peer.name: peer.addresses for peer in self.config.peers}
            self._tailscale, relays, carried = await probe.read(peers, self._cluster.kept_out)
            self._traffic.carries(settings.path, carried, monotonic())
            self._cluster.see_tailscale({peer: relay.subnets for peer, relay in relays.items()})
            await self._look_for_traffic()
            self._relays = {(peer, settings.path): relay for peer, relay in relays.items()}
            if before is not None and (before.backend_state, before.error) != (
                self._tailscale.backend_state,
                self._tailscale.error,
            ):
                text = self._tailscale.error or f"backend is {self._tailscale.backend_state}"
                self._tell(EventKind.TAILSCALE, f"tailscale: {text}", logging.WARNING)
                self._obstacles.look_again()
            if before is not None and before.exit_node != self._tailscale.exit_node:
                # An exit node captures all traffic without a specific route, which may include the other paths'
                # tunnels.
                self._obstacles.look_again()
            self._ask_tailscale.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._ask_tailscale.wait(), settings.interval_s)

    async def _reload_loop(self) -> None:
        """Reload the configuration on SIGHUP.

        Every change that needs no restart is applied. If the file has an error, nothing is applied.
        """
        while True:
            await self._reread.wait()
            self._reread.clear()
            self._notifier.reloading(monotonic())
            try:
                config, keys, self._report_keys = await threads.run("reload", self._read_again)
            except ConfigError as error:
                for mistake in error.mistakes:
                    log.error("%s", mistake)
                text = f"reload failed, keeping the old configuration: {error.brief}"
                self._tell(EventKind.AGENT, text, logging.ERROR)
            else:
                async with self._changing:
                    plan = reload.plan(self.config, self._joined(config))
                    if "peers" not in plan.waiting:
                        self._own_peers = config.peers
                    if plan.changed:
                        await self._take(plan.config)
                    self._system.reconfigure(self._reporting)
                waiting = plan.waiting + (() if keys == self.keys else ("the keys in keys_file",))
                if waiting:
                    self._tell(EventKind.AGENT, f"restart required to apply: {', '.join(waiting)}", logging.WARNING)
                what = ", ".join(plan.changed) or "nothing that can be applied without a restart"
                self._tell(EventKind.AGENT, f"configuration reloaded; changed: {what}")
            self._notifier.ready()

    async def _roster_loop(self) -> None:
        """Add and remove peers and their pod subnets as the fleet's roster changes. No other setting is affected."""
        while True:
            await self._roster_news.wait()
            self._roster_news.clear()
            async with self._changing:
                before = {peer.name for peer in self.config.peers}
                config = self._joined(msgspec.structs.replace(self.config, peers=self._own_peers))
                if config == self.config:
                    continue
                pods_only = _without_prefixes(config) == _without_prefixes(self.config)
                await self._take(config)
            if pods_only:
                continue
            now = {peer.name for peer in config.peers}
            changes = [f"{name} was added" for name in sorted(now - before)]
            changes += [f"{name} was removed" for name in sorted(before - now)]
            self._tell(EventKind.AGENT, f"the fleet's roster changed: {', '.join(changes) or 'addresses of peers'}")

    def _joined(self, config: Config) -> Config:
        """Return `config` extended with the peers from the roster and with the pod subnets of all peers."""
        return self._cluster.join(self._membership.join(config))

    def _answer_doctor(self) -> Status:
        self._unprotected.check_soon()
        answer = self._ports.add_to(self._obstacles.answer_doctor())
        return replace(answer, pods=self._cluster.report(monotonic()), unprotected=self._unprotected.report() or ())

    def _read_again(self) -> tuple[Config, Keys, frozenset[str]]:
        config = load(self._file, files=True)
        return config, load_keys(config), report_keys(self._file)

    async def _take(self, config: Config) -> None:
        """Switch to `config`. Update the routes first, then all components without yielding to the event loop."""
        known = {peer.name: config.paths_to(peer) for peer in config.peers}
        stay = {
            peer: path
            for peer, path in self._conduct.overrides.items()
            if any(path == offered.name for offered in known.get(peer, ()))
        }
        outcome = await self._steering.reconfigure(config, stay)
        self.config = config
        now = monotonic()
        logs.set_level(config.log_level)
        self._prober.reconfigure(config, now, random.random())
        self._sort_links()
        self._conduct.reconfigure(config, now)
        self._checks.reconfigure(config.checks)
        self._obstacles.reconfigure(config)
        self._traffic.reconfigure(config)
        self._ports.reconfigure(config)
        self._keep_tunnels()
        self._flush.reconfigure(config)
        self._cluster.reconfigure(config)
        self._unprotected.reconfigure(config)
        self._introduce()
        self._sockets.reconfigure(config)
        self._on_outcome(outcome)

    async def _watchdog_loop(self) -> None:
        """Notify systemd's watchdog regularly, to show that the event loop is running."""
        while True:
            self._notifier.watchdog()
            await asyncio.sleep(self._notifier.watchdog_interval_s or 3600.0)

    def _status(self, now: float) -> None:
        alive = sum(link.state in (LinkState.UP, LinkState.DEGRADED) for link in self._prober.links)
        moved = self._conduct.moved
        self._notifier.status(
            f"{alive} of {len(self._prober.links)} links up; "
            f"broker {self._session.name if self._session is not None else 'none'}"
            + (f"; on another path: {', '.join(moved)}" if moved else "")
        )
        if self._prober.rejected > self._rejected:
            count = self._prober.rejected - self._rejected
            text = "datagrams on the probe port from outside this fleet"
            if self._complain("probes", EventKind.REFUSED, text, f"{count} "):
                self._rejected = self._prober.rejected

    # --- outputs -----------------------------------------------------------------------------------------------------

    def _introduce(self) -> None:
        birth = report.birth(self.config, self.session, self.boot_id, __version__, machine(), self._membership.card)
        self._uplink.publish_retained("presence", encode(birth))

    def _transport(self, link: Link) -> tuple[str, str]:
        if (overlay := self._relays.get((link.peer, link.path))) is not None:
            return overlay.transport or "", overlay.relayed_by
        transport, relay = self._wireguard.transport(link.peer, link.path)
        return transport or "", relay

    def _describe(self, link: Link, now: float) -> messages.Link:
        found = [*self._ports.obstacles(link), *self._obstacles.of(link)]
        described = report.describe(link, now, self._conduct.paths.get(link.peer, ""), self._relays, found)
        transport, relay = self._wireguard.transport(link.peer, link.path)
        return msgspec.structs.replace(described, transport=transport, relayed_by=relay) if transport else described

    def _tell(self, kind: EventKind, text: str, level: int = logging.INFO, peer: str = "") -> None:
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

    def _complain(self, about: str, kind: EventKind, text: str, prefix: str = "") -> bool:
        """Publish a warning unless it was published recently, and return whether it was published."""
        said = self._complaints.worth(about, text, monotonic())
        if said is not None:
            self._tell(kind, said + prefix + text, logging.WARNING)
        return said is not None

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _sort_links(self) -> None:
        """Group the links by peer in path order. The dict is updated in place, because `Conduct` shares it."""
        self._links.clear()
        for peer in self.config.peers:
            self._links[peer.name] = [link for link in self._prober.links if link.peer == peer.name]

    def _other_networks(self) -> Mapping[str, Sequence[Network]]:
        assert self.config.tailscale is not None
        return {path.name: path.networks for path in self.config.paths if path.name != self.config.tailscale.path}

    def _keep_tunnels(self) -> None:
        self._wireguard.reconfigure(self.config, [peer.name for peer in self._own_peers])

    def _path_names(self) -> str:
        return ", ".join(path.name for path in self.config.paths)
