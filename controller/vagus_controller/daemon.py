"""Runs the controller: connects its core to the event loop, the broker, the store, the web server and systemd.

    MQTT ─► core ─► MQTT, ledger, events, page

Everything runs in one event loop. A single call reads a link event from the socket and publishes the resulting
`Desired` messages for both nodes.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import secrets
import signal
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic
from typing import Final

import msgspec

from vagus_controller.accounts.access import AccessManager
from vagus_controller.api.app import create_app, serve
from vagus_controller.api.auth import load_token
from vagus_controller.api.join_site import serve_joining
from vagus_controller.api.stream import ChangeFeed
from vagus_controller.clock.drill_schedule import DrillSchedule
from vagus_controller.clock.timekeeper import Timekeeper, describe_change
from vagus_controller.config import Config
from vagus_controller.core.commands import Commands
from vagus_controller.core.detect.machine.detector import store_verdict
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import TICK_S, Engine, next_tick
from vagus_controller.core.moves.plans import OPEN
from vagus_controller.core.survival.forecast import Forecast
from vagus_controller.history.archive import Archive
from vagus_controller.history.availability import Availability, AvailabilityMeter
from vagus_controller.history.database import MAX_READERS, START_TIMEOUT_S
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.incident_service import IncidentService
from vagus_controller.history.store import HistoryStore
from vagus_controller.joining.joiner import FleetHooks, Joiner, JoinProgress
from vagus_controller.joining.replica import RegistryReplica, has_standby, with_standbys
from vagus_controller.models.records import (
    DrillRequest,
    DrillView,
    IncidentView,
    LedgerEntry,
    PauseView,
    PlanRequest,
    PlanView,
    Refused,
    Severity,
)
from vagus_controller.models.survival import KubernetesView, SurvivalView
from vagus_controller.models.views import (
    AgentView,
    ChannelView,
    CheckView,
    FleetView,
    JoiningView,
    LineView,
    NotificationTest,
)
from vagus_controller.mqtt import redirects
from vagus_controller.mqtt.client import BrokerSession
from vagus_controller.mqtt.decompression import ReportExpander
from vagus_controller.mqtt.home_assistant import HomeAssistant
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.settings import reload
from vagus_controller.settings.loader import ConfigError, load
from vagus_controller.settings.store import SettingsStore
from vagus_controller.settings.targets import unmatched_warnings
from vagus_controller.upgrade.orders import Upgrades
from vagus_controller.upgrade.rollout import RolloutProcess
from vagus_controller.views.explain import explain_pair
from vagus_controller.views.kubernetes import kubernetes_view
from vagus_controller.views.snapshot import EngineSnapshot, agent_view, summary
from vagus_protocol import __version__, topics
from vagus_protocol.messages import Certificate
from vagus_runtime import certificates, logs, memory, threads
from vagus_runtime.sdnotify import Notifier

log = logging.getLogger("vagus")

HOME_ASSISTANT_INTERVAL_S: Final = 5.0
_BASELINE_SAVE_INTERVAL_S: Final = 600.0
# Seconds between updates of systemd's status line. Building that line examines every pair that is in trouble.
_STATUS_INTERVAL_S: Final = 2.0
# Seconds to keep running after a node is removed, so that all clients learn of the removal before the restart.
_RESTART_DELAY_S: Final = 3.0


def run(file: Path, config: Config, fleet_key: bytes) -> int:
    """Run the controller until SIGTERM or SIGINT, and return the exit code.

    `file` is the settings file from which `config` was loaded. SIGHUP reloads it.
    """
    memory.use_single_heap()
    try:
        controller = Controller(file, config, fleet_key)
        code = asyncio.run(controller.run())
        if controller.restart_requested:
            # Restart within the same process, with the original command line.
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
        return code
    except OSError as error:
        log.error("%s", error if error.filename else error.strerror or error)
        return 1


class _DaemonOutbox(EventLog):
    """The core's `Outbox`: records events and decisions in the event log, and passes other output to the controller."""

    def __init__(self, store: HistoryStore, feed: ChangeFeed, controller: Controller) -> None:
        super().__init__(store, feed, controller.clock)
        self._controller = controller

    def verdicts(self, verdicts: Iterable[Verdict]) -> None:
        batch = tuple(verdicts)
        super().verdicts(batch)
        self._controller.incident_service.incidents.on_verdicts(batch)

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = "done"
    ) -> LedgerEntry:
        entry = super().decision(who, action, subject, reason, evidence=evidence, outcome=outcome)
        self._controller.incident_service.incidents.on_action(entry, monotonic())
        return entry

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        super().outcome(entry, outcome)
        self._controller.incident_service.incidents.on_action(
            msgspec.structs.replace(entry, outcome=outcome), monotonic()
        )

    def publish(self, topic: str, payload: bytes) -> None:
        self._controller.broker.publish(topic, payload, qos=1, retain=True)

    def save(self) -> None:
        self._controller.save()

    def changed(self) -> None:
        self._controller.refresh_feed()


class Controller:
    """The running controller. It implements `views.Operator` for the API."""

    def __init__(self, file: Path, config: Config, fleet_key: bytes) -> None:
        self.config = config
        self._file = file
        self._store = HistoryStore(config.store.url, config.store.keep_days, config.store.keep_rows)
        self._archive = Archive(config.store.url, config.history)
        self._meter, self._availability = AvailabilityMeter(), Availability()
        self._feed = ChangeFeed()
        self.clock = Timekeeper(self._store)
        self._store.clock = self._archive.expiry_clock = self.clock.expiry_time
        self._outbox = _DaemonOutbox(self._store, self._feed, self)
        self._settings = SettingsStore(
            config.http.accounts, config, self._apply_config, self._outbox.decision, self.clock, self._standby_reason
        )
        # Holds the task that saves maintenance windows received from another controller.
        self._follow_task: asyncio.Future[None] | None = None
        session = secrets.token_hex(8)
        fleet_hooks = FleetHooks(self._known_names, self._used_addresses, self._join_progress)
        self._joiner = Joiner(config, fleet_key, fleet_hooks, self.clock, self._outbox.decision)
        release = Path(config.join.release) if config.join is not None else None
        self._upgrades = Upgrades(release, fleet_key, self._known_names, self._outbox.decision, monotonic())
        self._replica = RegistryReplica(config, fleet_key, self._publish_retained)
        self._fleet_key = fleet_key
        expected = (*config.nodes, *self._joiner.names) if config.nodes and self._joiner.is_loaded else ()
        self._engine = Engine(
            msgspec.structs.replace(config, nodes=tuple(dict.fromkeys(expected))),
            fleet_key,
            session,
            self._outbox,
            monotonic(),
            version=__version__,
            removed=self._joiner.removed,
        )
        self._commands = Commands(self._engine)
        self.incident_service = IncidentService(config, self._engine, self._store, self._outbox)
        self._heartbeat = HeartbeatSender(self.clock)
        self._heartbeat.reconfigure(config.heartbeat)
        self._home_assistant = HomeAssistant(config.fleet, config.home_assistant, self._publish_retained)
        self._expander = ReportExpander(self._engine, lambda topic, payload: self.broker.publish(topic, payload, qos=0))
        self._schedule = DrillSchedule(config.drill.schedule) if config.drill.schedule else None
        self.broker = BrokerSession(
            with_standbys(config),
            client_id=f"vagus-{config.fleet}-{config.name}-{session[:6]}",
            subscriptions=(
                *topics.controller_subscriptions(config.fleet),
                *self._expander.subscriptions,
                *self._home_assistant.subscriptions,
                *self._replica.subscriptions,
            ),
            will=self._engine.presence(online=False),
            on_message=self._on_message,
            on_session=self._on_session,
            on_refused=lambda text: self._outbox.warn(config.name, text, "session"),
            on_failed=self._on_failed_attempt,
            return_soon=has_standby(config),
        )
        brokers = [(broker.host, broker.port) for broker in config.mqtt.brokers if broker.tls]
        self._certificates = certificates.CertificateMonitor(brokers, config.mqtt, recheck_s=60.0)
        # None until the account files have been read.
        self._access: AccessManager | None = None
        self._notifier = Notifier(os.environ)
        # Monotonic time at which the load baselines are saved next.
        self._baselines_due = monotonic() + _BASELINE_SAVE_INTERVAL_S
        self._disk_verdict: Verdict | None = None
        # Warnings that have already been recorded as events.
        self._reported_notes: set[str] = set()
        # Whether the controller should restart after it stops.
        self.restart_requested = False
        self._stop = asyncio.Event()
        self._reload_requested = asyncio.Event()

    def _on_message(self, topic: str, payload: bytes, _retained: bool) -> None:
        if self._replica.subscriptions and topics.is_node_list(topic):
            if reason := self._replica.receive(topic, payload):
                self._outbox.warn(self.config.name, f"another controller's list of nodes is refused: {reason}")
        elif not (self._expander.receive(topic, payload, monotonic()) or self._home_assistant.receive(topic, payload)):
            self._engine.on_message(topic, payload, monotonic())

    def _on_session(self, connected: bool, reason: str) -> None:
        self._home_assistant.reset_session()
        self._replica.reset_session()
        self._engine.on_session(connected, reason, monotonic())
        self._certificates.check_soon()

    def _on_failed_attempt(self, reason: str) -> None:
        self._engine.fleet.on_failed_attempt(reason)
        self._certificates.check_soon()

    def _check_certificates(self, now: float) -> None:
        expiring = self._certificates.expiring()
        reports = [Certificate(role=expiry.role, where=expiry.where, expires_s=expiry.left_s) for expiry in expiring]
        self._engine.certificates.observe(None, reports, now)

    def _publish_retained(self, topic: str, payload: bytes) -> bool:
        return self.broker.publish(topic, payload, qos=1, retain=True)

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for signum in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signum, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._reload_requested.set)
        # Use enough threads that readers stuck on a hanging disk cannot exhaust the pool.
        loop.set_default_executor(ThreadPoolExecutor(4 * MAX_READERS))
        self._store.start()
        self.clock.start()
        self._store.close_open_outcomes(
            OPEN, "unknown: the controller stopped before this ended; anything ongoing is reported again"
        )
        self._archive.start()
        accounts = asyncio.ensure_future(threads.run("accounts", self._read_accounts))
        settings = asyncio.ensure_future(threads.run("settings", self._settings.read))
        await asyncio.wait([accounts, settings], timeout=START_TIMEOUT_S)
        if settings.done():
            self._apply_config(self._settings.config)
        else:
            settings.add_done_callback(lambda _done: self._apply_config(self._settings.config))
        self._restore()
        self.incident_service.start()
        if accounts.done():
            accounts.result()
        self.broker.start()
        tasks = [
            asyncio.ensure_future(self._serve(accounts)),
            asyncio.ensure_future(self._tick_loop()),
            asyncio.ensure_future(self._settle_loop()),
            asyncio.ensure_future(self._home_assistant_loop()),
            asyncio.ensure_future(self._reload_loop()),
            asyncio.ensure_future(self._certificates.run()),
        ]
        if self.config.join is not None:
            tasks.append(asyncio.ensure_future(serve_joining(self._joiner, self.config.join, self._upgrades)))
        if (join := self.config.join) is not None and join.brokers:
            redirecting = redirects.run(
                self.config.fleet, self._fleet_key, join, lambda: self.broker.broker, self._absent_nodes
            )
            tasks.append(asyncio.ensure_future(redirecting))
        stopping = asyncio.ensure_future(self._stop.wait())
        self._notifier.ready()
        http = self.config.http
        log.info("%s is running for fleet %s, http://%s:%d", self.config.name, self.config.fleet, http.host, http.port)
        try:
            await asyncio.wait([stopping, *tasks], return_when=asyncio.FIRST_COMPLETED)
            failed = next((task for task in tasks if task.done()), None)
            if failed is not None:
                error = failed.exception()
                if isinstance(error, OSError | ConfigError):
                    raise error
                log.critical(
                    "a controller task failed; exiting so that systemd restarts the controller", exc_info=error
                )
                return 1
            return 0
        finally:
            if not self.restart_requested:
                self._notifier.stopping()
            for task in (stopping, *tasks):
                task.cancel()
            await asyncio.gather(stopping, *tasks, return_exceptions=True)
            self._heartbeat.cancel()
            self._engine.shut_down(monotonic())
            await self.broker.stop()
            self.save()
            self._save_baselines(monotonic())
            self.clock.save()
            self._archive.stop()
            await self.incident_service.stop()
            self._store.stop()

    def _read_accounts(self) -> AccessManager:
        """Load the token, users and sessions from disk. This call blocks."""
        http = self.config.http
        access = AccessManager(http, load_token(http.token_file), self._outbox.decision, self.clock)
        access.start()
        return access

    async def _serve(self, accounts: asyncio.Future[AccessManager]) -> None:
        """Serve the web page and API once the accounts are loaded. A hanging disk delays them, but not failover."""
        if not accounts.done():
            log.error("%s: the disk is not responding; nobody can sign in until it recovers", self.config.http.accounts)
        access = await accounts
        if gap_s := self.clock.clock.gap_s:
            access.on_clock_jump(gap_s)
        self._access = access
        http = self.config.http
        app = create_app(
            self,
            self._store,
            self._feed,
            access,
            self._problems,
            self._archive,
            http,
            self._notes,
            self.clock,
            settings=self._settings,
            enrolment=self,
            heartbeat=self._heartbeat,
            availability=self._availability,
            upgrades=self._upgrades,
            rollout=RolloutProcess(http, self._outbox.decision),
        )
        await serve(app, http)

    def _restore(self) -> None:
        saved = self._store.load_state("controller")
        self.incident_service.restore()
        error = self._engine.restore(saved, monotonic()) if saved is not None else ""
        if error:
            log.error("the saved state is corrupt (%s): starting from the broker's retained messages", error)
        baselines = self._store.load_state("load")
        error = self._engine.load.restore(baselines, monotonic()) if baselines is not None else ""
        if error:
            log.error("load baselines are corrupt (%s): relearning them", error)
        saved_availability = self._store.load_state("availability")
        if error := self._availability.restore(saved_availability) if saved_availability is not None else "":
            log.error("the availability history is corrupt (%s); starting a new one", error)

    def save(self) -> None:
        self._store.save_state("controller", self._engine.dump_state(monotonic()))

    def _save_baselines(self, now: float) -> None:
        """Save load baselines and availability. They change constantly, so they are saved separately and rarely."""
        self._baselines_due = now + _BASELINE_SAVE_INTERVAL_S
        self._store.save_state("load", self._engine.load.dump_state(now))
        self._store.save_state("availability", self._availability.dump())

    async def _settle_loop(self) -> None:
        """After each connect, wait for all retained messages before allowing the core to publish."""
        while True:
            await self.broker.barrier()
            self._engine.on_settled(monotonic())
            await asyncio.sleep(TICK_S / 5)

    async def _home_assistant_loop(self) -> None:
        """Update Home Assistant every few seconds; doing so on every tick would be too slow with a hundred nodes."""
        while True:
            await self.broker.barrier()
            if self._engine.leadership.leads and not self._home_assistant.idle:
                self._home_assistant.sync(self.fleet())
            await asyncio.sleep(HOME_ASSISTANT_INTERVAL_S)

    async def _tick_loop(self) -> None:
        due = status_due = monotonic()
        while True:
            started = monotonic()
            self._check_clock()
            self._check_certificates(started)
            self._engine.tick(started, self.clock())
            self._archive.collect(self._engine.fleet.nodes, started, self.clock())
            self._availability.add(self.clock(), self._meter.sample(self._engine, started))
            self.incident_service.tick(monotonic())
            if started >= self._baselines_due:
                self._save_baselines(started)
            if self._schedule is not None and self._schedule.due(self.clock()):
                self._commands.scheduled_drill(started)
            if leader_windows := self._engine.handover.pop_windows():
                self._follow_task = asyncio.ensure_future(self._settings.follow(*leader_windows))
            self._joiner.tick(started)
            self._follow_other_controllers()
            self._report_problems()
            if started >= status_due:
                status_due = started + _STATUS_INTERVAL_S
                self._notifier.status(summary(self._engine, started)[0])
            self._notifier.watchdog()
            self._heartbeat.tick(started, working=self.broker.settled)
            due = next_tick(due, started, monotonic())
            await asyncio.sleep(due - monotonic())

    def _check_clock(self) -> None:
        """Detect a jump of the system clock, correct the affected timestamps, and record an event."""
        result = self.clock.check()
        if result is None:
            return
        change, correction = result
        if change.by_s and self._access is not None:
            self._access.on_clock_jump(change.by_s, math.inf if correction is None else correction.since)
        if correction is not None:
            self._archive.shift_times(correction.since, self.clock() - change.by_s, change.by_s)
            self._engine.drills.shift_time(change.by_s, correction.since)
            self._store.shift_times(
                correction.rows, change.by_s, self.incident_service.on_clock_jump(change.by_s, correction.since)
            )
        severity = Severity.WARNING if change.kind == "wrong" else Severity.INFO
        self._outbox.event(
            "controller", "clock", self.config.name, describe_change(change, self.clock(), correction), severity
        )

    async def _reload_loop(self) -> None:
        """Reload the configuration on each SIGHUP.

        Every setting that needs no restart is applied. If the file has an error, nothing is applied.
        """
        while True:
            await self._reload_requested.wait()
            self._reload_requested.clear()
            self._notifier.reloading(monotonic())
            try:
                loaded = await asyncio.to_thread(load, self._file, files=True)
            except ConfigError as error:
                for problem in error.errors:
                    log.error("%s", problem)
                text = f"reload failed, keeping the old configuration: {error.brief}"
                self._record_config_event(text, Severity.WARNING)
            else:
                plan = reload.plan(self._settings.file_config, loaded)
                self._settings.reload(plan.config)
                if plan.needs_restart:
                    self._record_config_event(
                        f"restart required to apply: {', '.join(plan.needs_restart)}", Severity.WARNING
                    )
                changes = ", ".join(plan.changed) or "nothing that can be applied without a restart"
                self._record_config_event(f"configuration reloaded; changed: {changes}", Severity.INFO)
            self._notifier.ready()

    def _apply_config(self, config: Config) -> None:
        """Apply `config`, even if it is unchanged, because the files that it refers to may have changed."""
        if config.drill != self.config.drill:
            self._schedule = DrillSchedule(config.drill.schedule) if config.drill.schedule else None
        self.config = config
        logs.set_level(config.log_level)
        self._engine.reconfigure(config)
        self._engine.handover.windows = self._settings.window_orders
        self.incident_service.reconfigure(config.notify)
        self._heartbeat.reconfigure(config.heartbeat)

    def _standby_reason(self) -> str:
        """Return why this controller is not the leader, or "" if it is."""
        leadership = self._engine.leadership
        return "" if leadership.leads else leadership.reason

    def _record_config_event(self, text: str, severity: Severity) -> None:
        self._outbox.event("controller", "configuration", self.config.name, text, severity)

    def refresh_feed(self) -> None:
        """Send the changes in the fleet's state to the clients of the live feed."""
        self._feed.schedule_poll(self.snapshot)

    def _disk_problems(self) -> list[str]:
        return [problem for problem in (self._store.problem, self._archive.problem, self._joiner.problem) if problem]

    def _notes(self) -> list[str]:
        """Return warnings for the operator about things that do not stop the controller from working."""
        disks = (note for note in (self._store.note, self._archive.note) if note)
        accounts = self._access.notes if self._access is not None else []
        # Channels are often added on the page of a new controller, before `http.url` has been set.
        linkless = self.config.notify.channel and not self.config.http.url
        links = ["notifications do not link to their incidents: set http.url in the settings file"] if linkless else []
        return [*disks, *accounts, *self._settings.notes, *links, *self._heartbeat.notes, *self._unmatched_settings()]

    def _unmatched_settings(self) -> list[str]:
        """Warn about settings that match no node. Return nothing until the broker has delivered the nodes' sites."""
        nodes = self._engine.fleet.nodes
        if not self.broker.settled or all(state.presence is None for state in nodes.values()):
            return []
        return unmatched_warnings(self.config, {name: state.site for name, state in nodes.items()})

    def _report_problems(self) -> None:
        """Update the verdict on the controller's own disk, and record each new warning as an event.

        Users of the web page would not see a warning that only went to the log.
        """
        self._disk_verdict = store_verdict(self._disk_verdict, self.config.name, self._disk_problems(), monotonic())
        self._outbox.verdicts([self._disk_verdict])
        before, self._reported_notes = self._reported_notes, set(self._notes())
        for note in sorted(self._reported_notes - before):
            self._outbox.warn(self.config.name, note, "store")

    def _problems(self) -> list[str]:
        """Return the problems that keep this controller from working; the list is empty if it is healthy."""
        problems = self._disk_problems()
        if not self.broker.connected:
            problems.append("no broker session")
        accounts = self._access.problems if self._access is not None else []
        return problems + accounts + self._settings.problems + self.incident_service.problems()

    # --- Adding and removing nodes (views.Gate) ----------------------------------------------------------------------

    def joining(self) -> JoiningView:
        return self._joiner.joining()

    def add(self, name: str, site: str, endpoint: str, *, again: bool, who: str) -> LineView:
        line = self._joiner.add(name, site, endpoint, again=again, who=who)
        self._engine.add(name)
        return line

    def remove(self, name: str, *, who: str) -> None:
        if not self._engine.leadership.leads and not has_standby(self.config):
            raise Refused(
                "only the leader can change the roster, and this controller is on standby: "
                f"{self._engine.leadership.reason}"
            )
        self._joiner.remove(name, who=who)
        self._remove_and_restart(name)

    def _follow_other_controllers(self) -> None:
        added, removed = self._joiner.replicate(self._replica)
        for name in added:
            self._engine.add(name)
        for name in sorted(removed):
            self._outbox.decision("vagus", "remove node", name, "another controller removed it")
            self._remove_and_restart(name)

    def _remove_and_restart(self, name: str) -> None:
        self._engine.remove(name)
        # A node's state is spread over many components, so restart to clear it. A restart moves no traffic.
        self.restart_requested = True
        asyncio.get_running_loop().call_later(_RESTART_DELAY_S, self._stop.set)

    def _absent_nodes(self) -> dict[str, tuple[str, ...]]:
        """Return the nodes that are not reporting, with their service addresses."""
        all_nodes = {node.name: node.addresses for node in self._joiner.joining().nodes}
        all_nodes |= {member.name: member.addresses for member in self._engine.rosters.members}
        nodes, now = self._engine.fleet.nodes, monotonic()
        reporting = {name for name, state in nodes.items() if state.report_at and not self._engine.silent(name, now)}
        return {name: addresses for name, addresses in all_nodes.items() if name not in reporting}

    def _known_names(self) -> set[str]:
        return {self.config.name, *self._engine.fleet.nodes} - self._engine.removed

    def _used_addresses(self) -> set[str]:
        presences = (state.presence for state in self._engine.fleet.nodes.values())
        addresses = {address for presence in presences if presence is not None for address in presence.addresses}
        for member in self._engine.rosters.members:
            addresses.update(member.addresses, *member.paths.values())
        return addresses

    def _join_progress(self, node: str) -> JoinProgress:
        state = self._engine.fleet.nodes.get(node)
        members = {member.name for member in self._engine.rosters.members}
        if state is None or state.report_at is None or node not in members:
            return JoinProgress()
        snapshot = self.snapshot()
        pairs = [snapshot.pair(pair) for pair in self._engine.fleet.pairs_of(node)]
        paths = [path for pair in pairs for path in pair.paths]
        # A pair has no paths yet while only the other node lists it.
        peers = sum(bool(pair.paths) for pair in pairs)
        return JoinProgress(True, len(members) - 1, peers, len(paths), sum(path.proven for path in paths))

    # --- Operator commands and queries (views.Operator) --------------------------------------------------------------

    def fleet(self) -> FleetView:
        return self.snapshot().full_view()

    def snapshot(self) -> EngineSnapshot:
        now = monotonic()
        incidents = self.incident_service.incidents.briefs(now)
        return EngineSnapshot(self._engine, now, at=self.clock(), broker=self.broker.broker, incidents=incidents)

    def agent(self, node: str) -> AgentView:
        return agent_view(self._engine.fleet, node)

    def explain(self, pair: str) -> tuple[CheckView, ...]:
        return explain_pair(self._engine, pair, monotonic())

    async def survival(self) -> SurvivalView:
        # The forecast evaluates every failure for every pair, which would block the event loop in a large fleet.
        return await asyncio.to_thread(Forecast(self._engine, monotonic(), self.broker.broker).view)

    def kubernetes(self) -> KubernetesView:
        return kubernetes_view(self._engine)

    def switchover(self, pair: str, path: str, *, who: str, reason: str, force: bool = False) -> LedgerEntry:
        return self._commands.switchover(pair, path, monotonic(), who=who, reason=reason, force=force)

    def failback(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._commands.failback(pair, monotonic(), who=who, reason=reason)

    def approve(self, pair: str, *, who: str, reason: str) -> LedgerEntry:
        return self._commands.approve(pair, monotonic(), who=who, reason=reason)

    def plan(self, ask: PlanRequest, *, who: str) -> PlanView:
        return self._commands.plan(ask, monotonic(), who=who)

    def plans(self) -> tuple[PlanView, ...]:
        return self._engine.plans.views(monotonic())

    def drill(self, ask: DrillRequest, *, who: str) -> DrillView:
        return self._commands.drill(ask, monotonic(), who=who)

    def drills(self) -> tuple[DrillView, ...]:
        return self._engine.drills.views(monotonic())

    def pause(self, scope: str, target: str, *, who: str, reason: str, for_s: float) -> PauseView:
        return self._commands.pause(scope, target, monotonic(), who=who, reason=reason, for_s=for_s)

    def resume(self, pause_id: int, *, who: str) -> None:
        self._commands.resume(pause_id, monotonic(), who=who)

    def incidents(self) -> tuple[IncidentView, ...]:
        return self.incident_service.incidents.open(monotonic())

    def incident(self, incident_id: int) -> IncidentView:
        return self.incident_service.incidents.find(incident_id, monotonic())

    def acknowledge(self, incident_id: int, *, who: str) -> IncidentView:
        return self.incident_service.acknowledge(incident_id, who)

    def note(self, incident_id: int, text: str, *, who: str) -> IncidentView:
        return self.incident_service.note(incident_id, text, who)

    def resolve(self, incident_id: int, note: str, *, who: str) -> IncidentView:
        return self.incident_service.resolve(incident_id, note, who)

    def channels(self) -> tuple[ChannelView, ...]:
        return self.incident_service.channels()

    async def test_channel(self, name: str, *, who: str) -> NotificationTest:
        return await self.incident_service.test(name, who)
