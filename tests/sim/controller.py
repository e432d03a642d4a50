"""A simulated controller. It runs the real decision engine, with a fake MQTT session, disk and operator."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from math import inf
from typing import Any, Protocol

from sim import settings
from sim.broker import SimBroker, SimClient
from sim.scheduler import Fuse, Scheduler, SimProcess
from vagus_controller.clock.drill_schedule import DrillSchedule
from vagus_controller.config import Config
from vagus_controller.core.clock import SAVE_INTERVAL_S, SET_S
from vagus_controller.core.commands import Commands
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import TICK_S, Engine
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.core.fleet.line import LineTest
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_state import StatePersistence
from vagus_controller.models.records import DrillRequest, IncidentView, LedgerEntry, PlanRequest, Refused, Severity
from vagus_controller.models.views import EventEntry
from vagus_lab.offline.store import SimStore
from vagus_protocol import topics

Trace = Callable[[str, str], None]

_PREFIXES = (f"{topics.ROOT}/{settings.FLEET}/nodes/", f"{topics.ROOT}/{settings.FLEET}/controllers/")

# Time limit, in seconds, for an operator's move that has several stages. The limit also applies if another controller
# has to finish the move.
_PLAN_S = 30.0
# The daemon's interval and timeout for checking its own internet connection, in seconds.
_RETRY_S = 5.0  # The shortest wait of a real channel between two attempts.
_INTERNET_EVERY_S, _INTERNET_TIMEOUT_S = 5.0, 3.0


class ControllerObserver(Protocol):
    """The callbacks through which a simulated controller reports to the invariant checker."""

    def controller_published(self, controller: SimController, topic: str, payload: bytes) -> None: ...

    def adopted(self, controller: SimController, subject: str) -> None:
        """Record that the controller accepted a move that an agent of the pair `subject` had made by itself."""

    def command_requested(self, lasts_s: float) -> None:
        """Record an operator command, which may cause moves for the next `lasts_s` seconds."""

    def drill_requested(self) -> None: ...

    def incidents_restored(self, controller: SimController, incidents: Sequence[int]) -> None:
        """Record the incidents that the controller found on its disk at startup."""

    def incident(self, controller: SimController, view: IncidentView) -> None: ...

    def notification(self, controller: SimController, notification: Notification) -> None: ...

    def notification_lost(self, controller: SimController, notification: Notification) -> None:
        """Record a notification that waited for the internet, until a newer one replaced it or a crash ended it."""


class SimDisk(SimStore):
    """A controller's saved state, which reaches the disk at once.

    `incident_id` is the highest incident ID that was in use at the previous save, not at the latest one. This imitates
    the real database, which writes incidents later than the rest of the state.
    """

    incident_id: int = 0
    ran_at: float | None = None

    def save_state(self, *arguments: Any) -> None:  # type: ignore[override]
        super().save_state(*arguments)
        self.flush()


class SimController:
    """A simulated controller.

    `name` identifies it in the simulation and may differ from its configured name.
    `image` is an older copy of `disk`.
    """

    def __init__(
        self,
        name: str,
        scheduler: Scheduler,
        broker: SimBroker,
        config: Config,
        rng: random.Random,
        observer: ControllerObserver,
        trace: Trace,
    ) -> None:
        self.process = SimProcess(scheduler, name)
        self.name = name
        self._config = config
        self.disk, self.image = SimDisk(), SimDisk()
        self.engine: Engine | None = None
        # The notifications that wait for delivery, oldest first.
        self.unsent: list[Notification] = []
        # The alerts about the controller's own line that have failed once, and wait for the recovery to replace them.
        self._held: list[Notification] = []
        # The other notifications that have failed, and the time of their next attempt.
        self._failed: list[Notification] = []
        self._retry_at = -inf
        self._is_online = self._resolves = True
        # Whether a notification channel is on the internet, so that the controller can check its own connection.
        self.checks_internet = False
        self._internet_checked_at = -inf
        # Seconds between ticks. Longer steps than the real ones save CPU time.
        self.tick_s = TICK_S
        self.reverses_verdicts = False
        # Gets each notification at the moment when it is written.
        self.on_written: Callable[[Notification], None] = lambda _: None
        # Gets each new engine, before its state is restored.
        self.on_start: Callable[[Engine], None] = lambda _: None
        # The last incident ID that was allocated, and its value at the last save.
        self._incident_id = self._incident_id_at_save = 0
        self.runs = 0
        self.on_tick: Callable[[], None] = lambda: None
        # The controller's own events of all runs, oldest first.
        self.events: list[EventEntry] = []
        # The boot ID of the controller's machine, if the simulation has such a machine.
        self.boot = ""
        # The boot ID at a clean stop. A start with the same one has the same monotonic clock. Like the daemon, it
        # still corrects the earlier timestamps after a jump, and still holds the alerts that have failed.
        self._stopped_in_boot: str | None = None
        # How many times the disk was lost or restored from a backup.
        self.disk_generation = 0
        # Notifications use a separate random generator, so that sending them does not change the rest of the run.
        self._notify_rng = random.Random(name)
        # A countdown that a fault can set to crash the controller after a number of published messages or disk writes.
        self.output_fuse = Fuse(self)
        # The pauses of automatic failover that the operator has set on this controller, as (scope, virtual end time).
        # The scope is "fleet" or a node's name.
        self._pauses: list[tuple[str, float]] = []
        # The origin of the latest drill (a rehearsed failover): the operator or the drill schedule.
        self.drilled_by = ""
        # Seconds by which the wall clock is ahead of virtual time. `_wall_ahead` is the current offset, and
        # `_wall_read` is the offset when the controller last read the clock.
        self._wall_ahead = self._wall_read = settings.MOMENTS["right"]
        self._observer = observer
        self._scheduler, self._broker, self._rng, self._trace = scheduler, broker, rng, trace
        self._client: SimClient | None = None

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    def start(self, disk: str = "kept") -> None:
        if self.process.running:
            return
        if disk == "lost":
            self.disk = SimDisk()
        elif disk == "older":
            self.disk = deepcopy(self.image)
        if disk != "kept":
            self._pauses.clear()
            self.disk_generation += 1
        self.runs += 1
        offset = self._rng.uniform(0.0, 1e5)
        continues, self._stopped_in_boot = self.boot == self._stopped_in_boot, None
        if not continues:
            self.process.clock_offset, self._started_wall, self._held = offset, self.clocks[1], []
        self.process.start()
        session = f"{self._rng.getrandbits(32):08x}"
        now = self.process.now
        self._schedule = DrillSchedule(self._config.drill.schedule) if self._config.drill.schedule else None
        outbox = self._make_outbox()
        self.engine = Engine(self._config, settings.FLEET_KEY, session, outbox, now, version="sim", boot=self.boot)
        self._clock_saved_at = -inf
        if self.reverses_verdicts:
            _reverse_verdicts(self.engine)
        held, self.unsent, self._held, self._failed = self._held, [], [], []
        self._incident_id = self._incident_id_at_save = self.disk.incident_id
        store: Any = self.disk
        self._state = StatePersistence(store, self.engine, Availability(), lambda: self.process.now)
        self.on_start(self.engine)
        self._state.restore(self.disk.ran_at)
        self._state.restore_evidence(self.boot)
        self._held = [each for each in self.unsent if each in held or each in self._held]
        self._observer.incidents_restored(self, [view.id for view in self.engine.incidents.tracker.reports(now)])
        self._topic, will = self.engine.leader.presence(online=False)
        self._client = SimClient(
            self._broker,
            self.process,
            self,
            f"{self.name}-{session}",
            lambda topic: topic.startswith(_PREFIXES),
            (self._topic, will),
            self._rng,
        )
        self._client.start()
        self._trace(self.name, f"starts, session {session}")
        self.process.after(self._rng.uniform(0.0, TICK_S), self._tick)

    def _make_outbox(self) -> SimOutbox:
        return SimOutbox(self)

    def prepare_to_stop(self) -> None:
        """Publish and save what the daemon does when it stops."""
        if self.engine is not None:
            self.engine.shut_down(self.process.now)
            self.save()
            self._state.save_baselines(self.process.now)
            self._state.save_evidence(self.boot)
            self.engine.incidents.save(self.process.now, final=True)
            self._stopped_in_boot = self.boot or None

    def crash(self, silent: bool = False) -> None:
        self.output_fuse.left = None
        if not self.process.running:
            return
        self._trace(self.name, "crashes")
        self.process.stop()
        self.engine = None
        if not self._is_online:
            self._lose(self.unsent)
        if self._client is not None:
            self._broker.crashed(self._client, silent)
            self._client = None

    @property
    def leads(self) -> bool:
        return self.engine is not None and self.process.awake and self.engine.leadership.leads

    @property
    def is_active_leader(self) -> bool:
        """Whether this controller leads and believes that its messages reach the broker."""
        return self.leads and self._client is not None and self._client.connected and not self._settling

    @property
    def is_synced(self) -> bool:
        """Whether this controller is running, is connected, and has received the retained messages."""
        return self.process.awake and self._client is not None and self._client.connected and not self._settling

    @property
    def clocks(self) -> tuple[float, float]:
        """The controller's current monotonic time and wall-clock time."""
        return self.process.now, self._scheduler.now + self._wall_ahead

    def paused(self, node: str) -> bool:
        """Return whether the operator has paused automatic failover for the node, with at least 0.1 s of the pause
        left.
        """
        return any(target in ("fleet", node) and self._scheduler.now < until - 0.1 for target, until in self._pauses)

    def lost_pauses(self) -> None:
        """Forget the operator's pauses, because the controller has reported that they have ended."""
        self._pauses.clear()

    @property
    def has_pause(self) -> bool:
        """Whether the operator has paused automatic failover for any node, with at least 0.1 s of the pause left."""
        return any(self._scheduler.now < until - 0.1 for _, until in self._pauses)

    def in_window(self, node: str) -> bool:
        """Return whether the node is in a maintenance window, going by the time that the controller last read."""
        return settings.in_window(node, self._scheduler.now + self._wall_read)

    def set_clock(self, moment: str | float) -> None:
        """Set the wall clock to a name from `settings.MOMENTS`, or shift it by a number of seconds."""
        if isinstance(moment, str):
            self._wall_ahead = settings.MOMENTS[moment] - self._scheduler.now
        else:
            self._wall_ahead += moment

    def correct_clock(self, by_s: float) -> None:
        """Shift the wall clock as NTP does. Like the daemon, correct the timestamps of this run after a jump."""
        self.set_clock(by_s)
        if self.engine is not None and by_s > SET_S:
            self.engine.shift_time(by_s, self._started_wall)
            self._state.check_uptime.shift_time(by_s, self._started_wall)
            self._clock_saved_at = -inf

    def freeze(self) -> None:
        if self.process.awake and self._client is not None:
            self.process.freeze()
            self._broker.frozen(self._client)

    # --- MQTT callbacks (`ClientCallbacks`) --------------------------------------------------------------------------

    def session_started(self) -> None:
        assert self._client is not None
        assert self.engine is not None
        self._settling = True
        self.engine.on_session(True, "broker", self.process.now)
        self._client.subscribe()

    def session_lost(self, reason: str) -> None:
        assert self.engine is not None
        self._settling = True
        self.engine.on_session(False, reason, self.process.now)

    def subscribed(self) -> None:
        # Publish the controller's presence message. The broker echoes it after all retained messages, so the echo shows
        # that they have all arrived.
        assert self.engine is not None
        self.engine.leader.announce()

    def received(self, topic: str, payload: bytes, retained: bool) -> None:
        assert self.engine is not None
        self.engine.on_message(topic, payload, self.process.now)
        if topic == self._topic and not retained and self._settling:
            self._settling = False
            self.process.after(self._rng.uniform(0.0, 0.1), self._settled)

    def acknowledged(self, number: int, has_subscriber: bool) -> None: ...

    # --- ticks, commands and output ----------------------------------------------------------------------------------

    def _settled(self) -> None:
        if self.engine is not None and not self._settling:
            self.engine.on_settled(self.process.now)

    def _tick(self) -> None:
        assert self.engine is not None
        self._wall_read, now = self._wall_ahead, self.process.now
        wall = self._scheduler.now + self._wall_ahead
        if self.tick_s > TICK_S:
            # The engine would take a long step for a suspension or an overload of its process.
            self.engine._last_call_at = self.engine._local_health._at = now
        if now - self._clock_saved_at >= SAVE_INTERVAL_S:
            self.disk.ran_at, self._clock_saved_at = wall, now
        self.engine.tick(now, wall)
        self._state.tick(now)
        self.on_tick()
        if self.checks_internet and self.engine.liveness.contact.wants_internet_check:
            self._check_internet()
        if self._held and self._is_online and not self.engine.fleet.line.holds_alerts(now):
            self._held = []
            self._schedule_delivery(self.unsent)
        if self._failed and self._is_online and self._scheduler.now >= self._retry_at:
            receding = self.engine.incidents.policy.receding(now)
            self._schedule_delivery([each for each in self._failed if each.incident not in receding])
            self._failed = [each for each in self._failed if each.incident in receding]
        if self._schedule is not None and self._schedule.due(wall):
            self._observer.drill_requested()
            Commands(self.engine).scheduled_drill(now)
        self.process.after(self.tick_s, self._tick)

    def _check_internet(self) -> None:
        if self._scheduler.now - self._internet_checked_at >= _INTERNET_EVERY_S:
            self._internet_checked_at = self._scheduler.now
            self.process.after(0.1 if self._is_online else _INTERNET_TIMEOUT_S, self._internet_checked, self._is_online)

    def _internet_checked(self, is_online: bool) -> None:
        assert self.engine is not None
        self.engine.fleet.line.on_test(LineTest(is_online, self.process.now, 1, None if is_online else self._resolves))

    def command(self, action: str, *args: str) -> None:
        """Run an operator's command. A refusal is only logged in the trace."""
        if self.engine is None or not self.process.awake:
            return
        commands, now, force = Commands(self.engine), self.process.now, args[-1:] == ("force",)
        if action != "drill":
            self._observer.command_requested(_PLAN_S if action == "plan" else 0.0)
        try:
            if action == "switchover":
                commands.switchover(args[0], args[1], now, who="operator", reason="requested", force=force)
            elif action == "failback":
                commands.failback(args[0], now, who="operator", reason="requested")
            elif action == "plan":
                commands.plan(
                    PlanRequest(path=args[0], scope="fleet", reason="requested", force=force), now, who="operator"
                )
            elif action == "approve":
                fleet, failover = self.engine.fleet, self.engine.failover
                waiting = [
                    pair
                    for pair in fleet.pairs()
                    if (proposal := failover.waiting(pair)) and proposal.kind == "recommend"
                ]
                for pair in waiting:
                    commands.approve("--".join(pair), now, who="operator", reason="")
            elif action == "drill":
                scope, target = ("fleet", "") if args[0] == "fleet" else ("pair", args[0])
                self._observer.drill_requested()
                commands.drill(DrillRequest(scope=scope, target=target), now, who="operator")  # type: ignore[arg-type]
            elif action == "pause":
                scope, target = ("fleet", "") if args[0] == "fleet" else ("node", args[0])
                commands.pause(scope, target, now, who="operator", reason="work", for_s=settings.PAUSE_S)
                self._pauses.append((args[0], self._scheduler.now + settings.PAUSE_S))
            elif action == "resume":
                # Clear the simulation's list of pauses first. The controller may crash right after it publishes that
                # the pauses have ended, and the list would then be wrong.
                pauses, self._pauses = self._pauses, []
                try:
                    for pause in list(self.engine.pauses.active):
                        commands.resume(pause.id, now, who="operator")
                except Refused:
                    self._pauses = pauses
                    raise
            self._trace(self.name, f"operator: {action} {' '.join(args)}")
        except (Refused, KeyError) as refused:
            self._trace(self.name, f"operator: {action} {' '.join(args)}: refused: {refused}")

    def publish(self, topic: str, payload: bytes) -> None:
        self.output_fuse.step()
        self._observer.controller_published(self, topic, payload)
        if self._client is not None:
            self._client.publish(topic, payload, True)

    def adopted(self, subject: str) -> None:
        self._observer.adopted(self, subject)

    def log(self, text: str) -> None:
        self._trace(self.name, text)

    def save(self) -> None:
        self.output_fuse.step()
        if self.engine is not None:
            self._state.save_engine()

    # --- incidents and notifications ---------------------------------------------------------------------------------

    def new_incident_id(self, above: int) -> int:
        self._incident_id = max(self._incident_id, above) + 1
        return self._incident_id

    def save_incidents(self, state: bytes) -> None:
        self._state.save_incidents(state)
        self.disk.incident_id, self._incident_id_at_save = self._incident_id_at_save, self._incident_id

    def incident(self, view: IncidentView) -> None:
        self._observer.incident(self, view)

    def notify(self, notifications: Sequence[Notification]) -> None:
        """Deliver notifications after a network delay. If the controller crashes first, its next run sends them."""
        for each in notifications:
            self.on_written(each)
        if not self._is_online or self._held or self._failed:
            # A real channel's queue keeps only the newest notification of each incident.
            incidents = {each.incident for each in notifications}
            replaced = {each.incident: each for each in self.unsent if each.incident in incidents}
            self._lose([each for each in self.unsent if each.incident in incidents])
            notifications = [each.replacing(replaced.get(each.incident)) for each in notifications]
        if not self._is_online:
            self._held += [each for each in notifications if each.is_about_contact]
            self._failed += [each for each in notifications if self._resolves and not each.is_about_contact]
        self.unsent += notifications
        self._schedule_delivery(notifications)

    def set_online(self, is_online: bool, *, resolves: bool = False) -> None:
        """Notifications wait while the channel's server is out of reach. `resolves` says whether DNS works then."""
        self._resolves = resolves
        was_online, self._is_online = self._is_online, is_online
        if is_online and not was_online:
            self._retry_at = self._scheduler.now + _RETRY_S
            self._schedule_delivery(self.unsent)

    def _lose(self, notifications: Sequence[Notification]) -> None:
        for each in notifications:
            self._observer.notification_lost(self, each)
        self.unsent = [each for each in self.unsent if each not in notifications]
        self._held = [each for each in self._held if each not in notifications]
        self._failed = [each for each in self._failed if each not in notifications]

    def _schedule_delivery(self, notifications: Sequence[Notification]) -> None:
        for _ in notifications:
            self.process.after(self._notify_rng.uniform(0.01, 0.5), lambda: self._deliver_next(*self.clocks))

    def _deliver_next(self, now: float, wall: float) -> None:
        """Deliver the oldest unsent notification. Real notification channels also send the oldest first."""
        assert self.engine is not None
        notification = next((each for each in self.unsent if each not in self._held + self._failed), None)
        if notification is not None and self._is_online:
            self.unsent.remove(notification)
            self._trace(self.name, f"notifies: {notification.what}: {notification.title}")
            self._observer.notification(self, notification)
            self.engine.incidents.on_delivered(notification, wall)
            self.engine.incidents.save(now)

    def advance_incidents(self, by_s: float) -> None:
        """Run only the incident tracking, as if `by_s` seconds had passed, and deliver its notifications at once."""
        assert self.engine is not None
        now, wall = (clock + by_s for clock in self.clocks)
        leadership = self.engine.leadership
        self.engine.incidents.tick(now, wall, leads=leadership.leads, epoch=leadership.epoch)
        self._held, self._failed = [], []
        while self.unsent:
            self._deliver_next(now, wall)


class SimOutbox:
    def __init__(self, controller: SimController) -> None:
        self._controller = controller
        self._entries = 0

    def publish(self, topic: str, payload: bytes) -> None:
        self._controller.publish(topic, payload)

    def event(self, source: str, kind: str, subject: str, text: str, severity: Severity = Severity.INFO) -> None:
        if source == "controller":
            self._controller.log(f"{kind} {subject}: {text}")
            events, at = self._controller.events, self._controller.clocks[1]
            events.append(
                EventEntry(
                    id=len(events), at=at, source=source, kind=kind, subject=subject, text=text, severity=severity
                )
            )
        if kind == "pause" and "no longer applies" in text:
            self._controller.lost_pauses()

    def notices(self, notices: Iterable[Notice]) -> None: ...

    def warn(self, who: str, text: str) -> None:
        self._controller.log(f"warning about {who}: {text}")

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = ""
    ) -> LedgerEntry:
        self._entries += 1
        if action == "drill" and who != "vagus":
            self._controller.drilled_by = who
        self._controller.log(f"{action} {subject} ({who}): {reason}")
        if action == "adopt":
            self._controller.adopted(subject)
        return LedgerEntry(
            id=self._entries,
            at=0.0,
            who=who,
            action=action,
            subject=subject,
            reason=reason,
            evidence=tuple(evidence),
            outcome=outcome,
        )

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        self._controller.log(f"{entry.action} {entry.subject}: {outcome}")

    def verdicts(self, verdicts: Iterable[Verdict]) -> None: ...

    def new_incident_id(self, above: int) -> int:
        return self._controller.new_incident_id(above)

    def incident(self, incident: IncidentView) -> None:
        self._controller.incident(incident)

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        self._controller.notify(notifications)
        return []

    def unsent(self) -> list[Notification]:
        return self._controller.unsent

    def save_incidents(self, state: bytes) -> None:
        self._controller.save_incidents(state)

    def save(self) -> None:
        self._controller.save()

    def changed(self) -> None: ...


def _reverse_verdicts(engine: Engine) -> None:
    """Make the assessment and the incidents get the verdicts of each tick in reverse order."""
    tracker, assessor = engine.incidents.tracker, engine._assessor
    tick, update = tracker.tick, assessor.update

    def reversed_tick(now: float, at: float) -> list[IncidentReport]:
        tracker._pending = dict(reversed(tracker._pending.items()))
        return tick(now, at)

    def reversed_update(verdicts: Iterable[Verdict], now: float) -> None:
        update(reversed({each.key: each for each in verdicts}.values()), now)

    vars(tracker)["tick"], vars(assessor)["update"] = reversed_tick, reversed_update
