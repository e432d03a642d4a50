"""Runs the controller: connects its engine to the event loop, the broker, the store, the web server and systemd.

The engine receives MQTT messages. It produces MQTT messages, ledger entries, events, notifications and updates for the
web page.

Everything runs in one event loop. When an agent reports a change in a link, a single callback handles the whole
reaction. The callback reads the report from the socket, and publishes the new `Desired` messages for both nodes.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import secrets
import signal
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic
from typing import Any, Final

import msgspec

from vagus_controller.accounts.access import AccessManager
from vagus_controller.api.app import create_app, serve
from vagus_controller.api.auth import load_token
from vagus_controller.api.health import ControllerHealth
from vagus_controller.api.join_site import serve_joining
from vagus_controller.api.operator import LiveOperator
from vagus_controller.api.slices import read_fleet
from vagus_controller.api.stream import ChangeFeed
from vagus_controller.checks.declared import DeclaredChecks
from vagus_controller.checks.editor import CheckEditor
from vagus_controller.checks.listing import CheckListing
from vagus_controller.checks.push_sharing import MAILBOX, PushSharing
from vagus_controller.clock.drill_schedule import DrillSchedule
from vagus_controller.clock.jumps import handle_clock_jump
from vagus_controller.clock.timekeeper import Timekeeper
from vagus_controller.config import Config
from vagus_controller.core.commands import Commands
from vagus_controller.core.engine import Engine, next_tick
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.history import restore_marker
from vagus_controller.history.archive import Archive
from vagus_controller.history.availability import Availability
from vagus_controller.history.database import MAX_READERS, START_TIMEOUT_S
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.saved_state import StatePersistence
from vagus_controller.history.store import HistoryStore
from vagus_controller.joining.boards import BoardWatch
from vagus_controller.joining.departures import Departures
from vagus_controller.joining.former_operators import FormerOperators
from vagus_controller.joining.membership import FleetMembership, fleet_hooks, known_names
from vagus_controller.joining.profile_editor import ProfileEditor
from vagus_controller.joining.replica import has_standby, with_standbys
from vagus_controller.models.records import (
    Severity,
)
from vagus_controller.mqtt import redirects
from vagus_controller.mqtt.broker_saves import BrokerSaves
from vagus_controller.mqtt.client import BrokerSession
from vagus_controller.mqtt.decompression import deliver
from vagus_controller.mqtt.home_assistant import HomeAssistant
from vagus_controller.notify import resolver
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.notify.internet import InternetCheck, on_the_internet
from vagus_controller.notify.saved_deliveries import SavedDeliveries
from vagus_controller.notify.service import NotificationService
from vagus_controller.recovery import catalog
from vagus_controller.recovery.monitor import FileMonitor
from vagus_controller.recovery.open_tables import OpenTables
from vagus_controller.settings.loader import ConfigError
from vagus_controller.settings.reloader import reload_settings
from vagus_controller.upgrade.catch_up import keep_catching_up
from vagus_controller.upgrade.checklist import Checklist
from vagus_controller.upgrade.orders import Upgrades
from vagus_controller.upgrade.rollout import RolloutProcess
from vagus_controller.views.delivery import with_delivery_faults
from vagus_controller.views.snapshot import EngineSnapshot, summary
from vagus_protocol import __version__, topics
from vagus_protocol.messages import Certificate
from vagus_protocol.path_names import name_overlay
from vagus_runtime import certificates, logs, memory, threads
from vagus_runtime.sdnotify import Notifier

log = logging.getLogger("vagus")

HOME_ASSISTANT_INTERVAL_S: Final = 5.0
# Seconds between updates of the status line in `systemctl status`. To build the line, the controller examines every
# faulty pair. That is too slow to do on every tick.
_STATUS_INTERVAL_S: Final = 2.0
_RESTING_STATUS_INTERVAL_S: Final = 10.0
# The controller restarts after a node is removed. The restart is delayed by this many seconds, so that all clients
# learn of the removal first.
_RESTART_DELAY_S: Final = 3.0
# Seconds for which a thread that builds a chart or the metrics may keep the event loop waiting. The loop waits again
# after each of its system calls, so Python's default of 5 ms would add up.
_THREAD_TURN_S: Final = 0.0005


def run(file: Path, config: Config, fleet_key: bytes) -> int:
    """Run the controller until SIGTERM or SIGINT, and return the exit code.

    `file` is the settings file from which `config` was loaded. SIGHUP reloads the file.
    """
    memory.use_single_heap()
    sys.setswitchinterval(_THREAD_TURN_S)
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
    """Carries out the I/O that the engine requests, because the engine does none itself.

    The base class `EventLog` records the history. This class passes all other output to the broker session, the saved
    state, the live views and the notification service.
    """

    def __init__(self, store: HistoryStore, feed: ChangeFeed, controller: Controller) -> None:
        super().__init__(store, feed.publish, controller.clock)
        self._feed = feed
        self._controller = controller

    def publish(self, topic: str, payload: bytes) -> None:
        self._controller.broker.publish(topic, payload, qos=1, retain=True)

    def save(self) -> None:
        self._controller.state.save_engine()

    def changed(self) -> None:
        self._feed.schedule_poll(self._controller.operator.snapshot)

    def new_incident_id(self, above: int) -> int:
        return self._store.new_incident_id(above)

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        return self._controller.notifications.dispatcher.send(notifications)

    def unsent(self) -> list[Notification]:
        return self._controller.notifications.dispatcher.unsent()

    def save_incidents(self, state: bytes) -> None:
        self._controller.state.save_incidents(state)


class Controller:
    """Creates the controller's parts, connects them to each other, and runs their loops."""

    def __init__(self, file: Path, config: Config, fleet_key: bytes) -> None:
        self.config = config
        self._file = file
        name_overlay(tailscale=config.join is not None and config.join.keep_addresses)
        self._store = HistoryStore(config.store.url, config.store.keep_days, config.store.keep_rows)
        self._archive = Archive(config.store.url, config.history)
        self._availability = Availability()
        self._feed = ChangeFeed()
        self.clock = Timekeeper(self._store)
        self._store.clock = self._archive.expiry_clock = self.clock.expiry_time
        self._outbox = _DaemonOutbox(self._store, self._feed, self)
        context = catalog.TableContext(
            config=config,
            fleet_key=fleet_key,
            clock=self.clock,
            log=self._outbox,
            engine=lambda: self._engine,
            hooks=fleet_hooks(lambda: self._engine, self._snapshot),
            apply_config=self._apply_config,
            standby_reason=self._standby_reason,
            open_access=self._read_accounts,
        )
        tables = self._tables = OpenTables(context, self._publish_retained)
        self._settings = tables[catalog.SETTINGS].store
        self._profiles, self._checks = tables[catalog.PROFILES], tables[catalog.CHECKS]
        self._joiner, self._shared_joiner = tables[catalog.NODES], tables[catalog.LINES]
        self._replica = tables.replica
        self._files = FileMonitor(config)
        session = secrets.token_hex(8)
        release = Path(config.join.release) if config.join is not None else None
        self._upgrades = Upgrades(
            release,
            fleet_key,
            lambda: known_names(self._engine),
            self._outbox.decision,
            monotonic(),
            lambda state: self._store.save_state("upgrade-backlog", state),
            lambda node: self._engine.keys.salt(node),  # noqa: PLW0108 (the engine does not exist yet)
        )
        self._rollout = RolloutProcess(
            config.http,
            self._outbox.decision,
            __version__,
            lambda state: self._store.save_state("upgrade-rollout", state),
        )
        expected = (*config.nodes, *self._joiner.names) if config.nodes and self._joiner.is_loaded else ()
        self._engine: Engine = Engine(
            msgspec.structs.replace(config, nodes=tuple(dict.fromkeys(expected))),
            fleet_key,
            session,
            self._outbox,
            monotonic(),
            version=__version__,
            removed=self._joiner.removed,
            boot=self.clock.boot,
        )
        self.state = StatePersistence(self._store, self._engine, self._availability)
        self._guide = self.state.guide
        self._check_listing = CheckListing(
            self._engine, self._checks, self.state.check_uptime, monotonic, self.clock, self._archive.collect_checks
        )
        self._check_editor = CheckEditor(self._engine, self._checks, self._settings, self.state.check_uptime, monotonic)
        self._declared_checks = DeclaredChecks(
            self._engine, self._checks, self._settings, self._check_editor, self.state.check_uptime, monotonic
        )
        self._push_sharing = PushSharing(self._engine.checks.pushes, self._replica.mailboxes[MAILBOX])
        self._checklist = Checklist(
            self._engine,
            lambda state: self._store.save_state("upgrade-steps", state),
            is_settled=lambda: self.broker.settled,
            joined_by_line=lambda: self._joiner.names,
        )
        self.notifications = NotificationService(
            config.notify, self._engine.incidents, self._outbox, self.state.wait_for_incidents
        )
        self._heartbeat = HeartbeatSender(self.clock)
        self._heartbeat.reconfigure(config.heartbeat)
        self._deliveries = SavedDeliveries(self._store, self.notifications.dispatcher, self._heartbeat, self.clock)
        self._home_assistant = HomeAssistant(config.fleet, config.home_assistant, self._publish_retained)
        self._broker_saves = BrokerSaves(config.http.accounts)
        self._schedule = DrillSchedule(config.drill.schedule) if config.drill.schedule else None
        self.broker = BrokerSession(
            with_standbys(config),
            client_id=f"vagus-{config.fleet}-{config.name}-{session[:6]}",
            subscriptions=(
                *topics.controller_subscriptions(config.fleet),
                (topics.compressed(config.fleet, "+"), 0),
                *self._home_assistant.subscriptions,
                *self._replica.subscriptions,
            ),
            will=self._engine.leader.presence(online=False),
            on_message=self._on_message,
            on_session=self._on_session,
            on_refused=lambda text: self._outbox.warn(config.name, text, "session"),
            on_failed=self._on_failed_attempt,
            return_soon=has_standby(config),
        )
        brokers = [(broker.host, broker.port) for broker in config.mqtt.brokers if broker.tls]
        self._certificates = certificates.CertificateMonitor(brokers, config.mqtt, recheck_s=60.0)
        self.operator = LiveOperator(
            self._engine,
            Commands(self._engine),
            self.notifications,
            self.broker,
            self.clock,
            self._guide,
            self._heartbeat,
            self._has_lost_channels,
        )
        self._membership = FleetMembership(self._engine, self._joiner, self._restart_soon, self._shared_joiner)
        self._former_operators = FormerOperators(self._joiner, self._shared_joiner)
        self._departures = Departures(self._engine, self._joiner, self._settings, self._profiles)
        self._boards = BoardWatch(self._engine.fleet, self._profiles)
        self._shared_joiner.on_hardware = self._boards.record
        self._health = ControllerHealth(
            state=self._engine,
            on_disk_problems=self._engine.on_disk_problems,
            event_log=self._outbox,
            broker=self.broker,
            store=self._store,
            archive=self._archive,
            tables=tables,
            dispatcher=self.notifications.dispatcher,
            heartbeat=self._heartbeat,
            files=self._files,
        )
        self._notifier = Notifier(os.environ)
        self._watchdog_due = self._status_due = self._summary_due = -math.inf
        self._uses_tailscale = False
        self._failed_deliveries = 0
        # Whether the controller should restart after it stops.
        self.restart_requested = False
        self._wants_restart = False
        self._stop = asyncio.Event()
        self._reload_requested = asyncio.Event()
        self._session_lost = asyncio.Event()

    def _on_message(self, topic: str, payload: bytes, _retained: bool) -> None:
        self._broker_saves.on_message(topic)
        if self._replica.receive(topic, payload):
            return
        if not self._home_assistant.receive(topic, payload):
            deliver(self._engine, topic, payload, monotonic())

    def _on_session(self, connected: bool, reason: str) -> None:
        self._home_assistant.reset_session()
        self._replica.reset_session()
        if not connected:
            self._session_lost.set()
        self._engine.on_session(connected, reason, monotonic())
        self._certificates.check_soon()

    def _on_failed_attempt(self, reason: str) -> None:
        self._engine.fleet.on_failed_attempt(reason)
        self._certificates.check_soon()

    def _check_certificates(self, now: float) -> None:
        expiring = self._certificates.expiring()
        reports = [Certificate(role=expiry.role, where=expiry.where, expires_s=expiry.left_s) for expiry in expiring]
        self._engine.certificates.observe(None, reports, now)

    def _snapshot(self) -> EngineSnapshot:
        return self.operator.snapshot()

    def _publish_retained(self, topic: str, payload: bytes) -> bool:
        return self.broker.publish(topic, payload, qos=1, retain=True)

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for signum in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signum, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._reload_requested.set)
        # Database readers can get stuck when the disk hangs. The pool has more threads than there can be readers, so
        # that some threads always stay free for other work.
        loop.set_default_executor(ThreadPoolExecutor(4 * MAX_READERS))
        resolver.RESOLVER.keep_in(self.config.http.accounts / resolver.FILE_NAME)
        self._store.start()
        self.clock.start()
        self._archive.start()
        reading = self._tables.read()
        accounts = reading[catalog.ACCOUNTS]
        folder = self.config.http.accounts
        restored = asyncio.ensure_future(threads.run("restore", lambda: restore_marker.is_recent(folder)))
        checked = asyncio.ensure_future(self._check_files(accounts))
        starting: list[asyncio.Future[Any]] = [*reading.values(), restored, checked]
        await asyncio.wait(starting, timeout=START_TIMEOUT_S)
        load_state = self._store.load_state
        self._checklist.restore(load_state("upgrade-steps"), first_start=load_state("controller") is None)
        self._upgrades.backlog.restore(load_state("upgrade-backlog"))
        self._rollout.resume(load_state("upgrade-rollout"))
        self.state.restore(self.clock.last_ran_at)
        self.state.restore_evidence(self.clock.boot)
        self._deliveries.restore(self._settings.url_set_at())
        if restored.done() and restored.result():
            self._engine.on_restored_from_backup()
        line = self._engine.fleet.line
        self.notifications.dispatcher.on_line(is_down=line.is_down, holds_alerts=line.holds_alerts(monotonic()))
        self.notifications.start()
        if accounts.done():
            accounts.result()
        self.broker.start()
        tasks = [
            asyncio.ensure_future(self._serve(accounts)),
            asyncio.ensure_future(self._tick_loop()),
            asyncio.ensure_future(self._settle_loop()),
            asyncio.ensure_future(self._home_assistant_loop()),
            asyncio.ensure_future(self._reload_loop()),
            asyncio.ensure_future(self._declared_checks.run()),
            asyncio.ensure_future(self._certificates.run()),
            asyncio.ensure_future(self._broker_saves.run()),
            asyncio.ensure_future(self._files.run()),
        ]
        if self.config.join is not None:
            joining = serve_joining(
                self._joiner, self.config.join, self._upgrades, self._shared_joiner, self._former_operators.before_join
            )
            catching_up = keep_catching_up(self._upgrades, self._rollout, self._engine, lambda: self._joiner.removed)
            tasks += [asyncio.ensure_future(joining), asyncio.ensure_future(catching_up)]
        if (join := self.config.join) is not None and join.brokers:
            redirecting = redirects.run(
                self.config.fleet,
                self._engine.keys.key,
                join,
                lambda: self.broker.broker,
                self._membership.absent_nodes,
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
            self._rollout.suspend()
            for task in (stopping, *tasks):
                task.cancel()
            await asyncio.gather(stopping, *tasks, return_exceptions=True)
            self._heartbeat.cancel()
            self._engine.shut_down(monotonic())
            await self.broker.stop()
            self.state.save_engine()
            self.state.save_baselines(monotonic())
            self.state.save_evidence(self.clock.boot)
            self.clock.save()
            self._archive.stop()
            await self.notifications.stop()
            await self._tables.flush(START_TIMEOUT_S)
            self._deliveries.save()
            self._store.stop()

    async def _check_files(self, accounts: asyncio.Future[None]) -> None:
        # Loading the accounts replaces a damaged token, which must not be reported as missing meanwhile.
        await asyncio.wait([accounts])
        await threads.run("files", self._files.check)

    def _read_accounts(self) -> AccessManager:
        """Load the token, users and sessions from disk. This call blocks."""
        http = self.config.http
        access = AccessManager(http, load_token(http.token_file), self._outbox.decision, self.clock)
        access.start()
        return access

    async def _serve(self, accounts: asyncio.Future[None]) -> None:
        """Serve the web page and the API once the accounts are loaded.

        If the disk hangs, the web server starts late. Failover does not wait for the accounts, and keeps working.
        """
        if not accounts.done():
            log.error("%s: the disk is not responding; nobody can sign in until it recovers", self.config.http.accounts)
        await accounts
        access = self._tables[catalog.ACCOUNTS].access
        assert access is not None
        if gap_s := self.clock.clock.gap_s:
            access.on_clock_jump(gap_s)
        self._health.access = self._former_operators.access = access
        http = self.config.http
        app = create_app(
            self.operator,
            self._store,
            self._feed,
            access,
            self._health.problems,
            self._archive,
            http,
            self._health.notes,
            self.clock,
            settings=self._settings,
            enrolment=self._membership,
            shared_lines=self._shared_joiner,
            heartbeat=self._heartbeat,
            availability=self._availability,
            guide=self._guide,
            checklist=self._checklist,
            upgrades=self._upgrades,
            rollout=self._rollout,
            profiles=ProfileEditor(
                self._engine, self._profiles, self._settings, self._membership, monotonic, self._check_editor.move_all
            ),
            checks=self._check_listing,
            check_editor=self._check_editor,
        )
        await serve(app, http)

    async def _settle_loop(self) -> None:
        """After each connection to the broker, wait for all retained messages. Then allow the engine to publish."""
        while True:
            await self.broker.barrier()
            self._session_lost.clear()
            self._engine.on_settled(monotonic())
            await self._session_lost.wait()

    async def _home_assistant_loop(self) -> None:
        """Update Home Assistant every few seconds. With a hundred nodes, an update on every tick would be too slow."""
        while True:
            await self.broker.barrier()
            if self._engine.leadership.leads and not self._home_assistant.idle:
                view = await read_fleet(self.operator.snapshot)
                if self._engine.leadership.leads and self.broker.settled:
                    self._home_assistant.sync(view)
            await asyncio.sleep(HOME_ASSISTANT_INTERVAL_S)

    async def _tick_loop(self) -> None:
        due, names = monotonic(), resolver.RESOLVER
        internet = InternetCheck(
            lambda: on_the_internet(names.known()), names.resolves, self._engine.fleet.line.on_test
        )
        while True:
            now = monotonic()
            if self._engine.skip_tick(now):
                self.state.tick(now)
            else:
                self._observe_host(now)
                self._engine.tick(now, self.clock())
                self._steer_deliveries(internet, now)
                self._record(now)
                self._run_duties(now)
                self._show_status(now)
            due = next_tick(due, now, monotonic())
            await asyncio.sleep(due - monotonic())

    def _observe_host(self, now: float) -> None:
        self._check_clock()
        self._check_certificates(now)
        # Never change the name back: an agent that has just restarted reports nothing about Tailscale.
        if not self._uses_tailscale and self._engine.fleet.overlay_is_tailscale():
            self._uses_tailscale = True
            name_overlay(tailscale=True)

    def _steer_deliveries(self, internet: InternetCheck, now: float) -> None:
        """Hold deliveries while the line is down, and test the line when a delivery fails."""
        line, dispatcher = self._engine.fleet.line, self.notifications.dispatcher
        dispatcher.on_line(is_down=line.is_down, holds_alerts=line.holds_alerts(now))
        dispatcher.hold_retries(self._engine.incidents.policy.receding(now))
        before, self._failed_deliveries = self._failed_deliveries, dispatcher.count_failures()
        if before != self._failed_deliveries:
            line.suspect(now)
        internet.tick(now, is_wanted=self._engine.liveness.contact.wants_internet_check)

    def _record(self, now: float) -> None:
        self._archive.collect(self._engine.fleet.nodes, now, self.clock())
        self._archive.collect_arrivals(self._engine.arrivals, now, self.clock())
        while self._archive.late_changes:
            missed = self._archive.late_changes.popleft()
            is_ignored = self._engine.machines.ignores(missed.node, missed.change.name, missed.variant)
            if not is_ignored and self._engine.is_within_event_limit(missed.node, now):
                self._outbox.missed(missed)
        self._engine.history_used = self._archive.used_share
        self._engine.history_lacks_space = self._archive.lacks_space
        self._availability.observe(self._engine, now, self.clock())
        self.state.tick(now)

    def _run_duties(self, now: float) -> None:
        if self._schedule is not None and self._schedule.due(self.clock()):
            Commands(self._engine).scheduled_drill(now)
        self._push_sharing.tick(now)
        self._tables.tick()
        self._check_listing.tick()
        self._former_operators.tick()
        self._membership.tick(now)
        self._departures.tick(now)
        self._restart_if_due()
        self._deliveries.save_if_changed()
        self._health.report()

    def _show_status(self, now: float) -> None:
        """Update systemd, the guide and the owner's heartbeat."""
        if now >= self._watchdog_due:
            self._watchdog_due = now + (self._notifier.watchdog_interval_s or math.inf) / 3
            self._notifier.watchdog()
        if now >= self._status_due:
            self._status_due = now + _STATUS_INTERVAL_S
            self._boards.tick(set(self._joiner.names).difference(self.config.nodes), now)
            if now >= self._summary_due or not self._engine.is_resting:
                self._summary_due = now + (_RESTING_STATUS_INTERVAL_S if self._engine.is_resting else 0.0)
                failing = self.operator.delivery_faults()
                self._notifier.status(with_delivery_faults(*summary(self._engine, now), (), failing)[0])
            self._guide.observe(self._engine, self.notifications.channels(), self._heartbeat.view)
        self._heartbeat.tick(now, working=self.broker.settled and not self._has_lost_channels())

    def _check_clock(self) -> None:
        handle_clock_jump(self.clock, self._engine, self._store, self._archive, self._on_clock_jump)

    def _on_clock_jump(self, by_s: float, since: float) -> None:
        self.state.check_uptime.shift_time(by_s, since)
        if self._health.access is not None:
            self._health.access.on_clock_jump(by_s, since)

    async def _reload_loop(self) -> None:
        """Reload the settings file on each SIGHUP."""
        while True:
            await self._reload_requested.wait()
            self._reload_requested.clear()
            self._notifier.reloading(monotonic())
            await reload_settings(self._file, self._settings, self._record_config_event)
            self._notifier.ready()

    def _apply_config(self, config: Config) -> None:
        """Apply `config`. Do so even if `config` is unchanged, because it names files that may have changed."""
        if config.drill != self.config.drill:
            self._schedule = DrillSchedule(config.drill.schedule) if config.drill.schedule else None
        self.config = config
        logs.set_level(config.log_level)
        self._engine.reconfigure(config)
        self._engine.set_mutes(self._settings.mutes)
        self.notifications.dispatcher.reconfigure(config.notify.channel)
        self._heartbeat.reconfigure(config.heartbeat)

    def _has_lost_channels(self) -> bool:
        return self._settings.has_lost_channels(self._files.unreadable)

    def _standby_reason(self) -> str:
        """Return why this controller is not the leader, or "" if it is."""
        leadership = self._engine.leadership
        return "" if leadership.leads else leadership.reason

    def _record_config_event(self, text: str, severity: Severity) -> None:
        self._outbox.event("controller", "configuration", self.config.name, text, severity)

    def _restart_soon(self) -> None:
        self._checks.hand_over(self._engine.checks.heirs(monotonic()))
        self._wants_restart = True

    def _restart_if_due(self) -> None:
        """Wait until the tables are saved, because a restart would undo a removal that is only in memory."""
        if self._wants_restart and self._tables.are_saved:
            self._wants_restart, self.restart_requested = False, True
            asyncio.get_running_loop().call_later(_RESTART_DELAY_S, self._stop.set)
