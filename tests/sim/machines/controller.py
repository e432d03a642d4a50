"""A controller that can stop and crash. It runs the real engine, and saves and restores it as the daemon does."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

from sim.engine.engine_harness import KEY, MemoryOutbox
from sim.machines.schedule import CHANNEL_DOWN, REQUIRED
from vagus_controller.config import Channel, HealthRule, NotifyConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_state import StatePersistence
from vagus_controller.models.views import HealthFaultView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_lab.offline.store import SimStore
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Presence, Report

# Seconds between reminders. The default of four hours would make a run three times as long.
REPEAT_S: Final = 3600
_CONFIG: Final = build.config(
    health=(HealthRule(name=REQUIRED, action="require"),),
    notify=NotifyConfig(channel=(Channel(name="owner", repeat_s=REPEAT_S),)),
)


class RestartingController(MemoryOutbox):
    """The controller and its outbox. `now` is its monotonic clock."""

    def __init__(self, deliver: Callable[[Notification], None]) -> None:
        super().__init__()
        self.now = self.wall = 0.0
        self.runs = 0
        self.is_running = False
        self._deliver = deliver
        self._store = SimStore()
        # As in the dispatcher, only the newest notification of each incident waits.
        self._queue: dict[int, Notification] = {}

    def start(self, presences: Iterable[Presence]) -> None:
        self.runs += 1
        # The host may have rebooted, so the new clock is unrelated to the old one.
        self.now = 1000.0 + self.runs * 7919 % 20_000
        self.is_running = True
        self._engine = Engine(_CONFIG, KEY, f"s{self.runs}", self, self.now)
        store: Any = self._store
        self._state = StatePersistence(store, self._engine, Availability(), lambda: self.now)
        self._state.restore()
        self._engine.on_session(True, "", self.now)
        for presence in presences:
            self.receive(presence)
        for topic, payload in list(self.retained.items()):
            self._engine.on_message(topic, payload, self.now)
        self._engine.on_settled(self.now)

    def stop(self) -> None:
        self._engine.shut_down(self.now)
        self._state.save_engine()
        self._state.save_baselines(self.now)
        self._engine.incidents.save(self.now, final=True)
        self._store.flush()
        self.crash()

    def crash(self) -> None:
        self.publish(*self._engine.leader.presence(online=False))
        self._store.unsaved.clear()
        self._queue.clear()
        self.is_running = False

    def advance(self, seconds: float, wall: float) -> None:
        self.now, self.wall = self.now + seconds, wall
        if self.is_running:
            # The engine would take such a long step for a suspension or an overload of its process.
            self._engine._last_call_at = self._engine._local_health._at = self.now

    def receive(self, message: Presence | Report) -> None:
        topic = topics.node(_CONFIG.fleet, message.node, "report" if isinstance(message, Report) else "presence")
        self._engine.on_message(topic, encode(message), self.now)

    def tick(self, events: Collection[str]) -> None:
        """Run the engine, and deliver its notifications unless one of `events` prevents that."""
        self._engine.tick(self.now, self.wall)
        self._state.tick(self.now)
        while self._queue and CHANNEL_DOWN not in events:
            if "crash-before-save" in events:
                return self.crash()
            self._engine.incidents.save(self.now)
            self._store.flush()
            if "crash-before-send" in events:
                return self.crash()
            notification = self._queue.pop(next(iter(self._queue)))
            self._deliver(notification)
            self._engine.incidents.on_delivered(notification, self.wall)
            self._engine.incidents.save(self.now)
        return self._store.flush()

    def faults_on_page(self, node: str) -> Sequence[HealthFaultView]:
        incidents = self._engine.incidents.tracker.briefs(self.now)
        view = EngineSnapshot(self._engine, self.now, incidents=incidents).full_view()
        return [fault for each in view.nodes if each.name == node for fault in each.health]

    def acknowledge(self, incident: int) -> None:
        self._engine.incidents.acknowledge(incident, self.now, self.wall, who="owner")

    # --- the outbox --------------------------------------------------------------------------------------------------

    def save(self) -> None:
        self._state.save_engine()

    def save_incidents(self, state: bytes) -> None:
        self._state.save_incidents(state)

    def new_incident_id(self, above: int) -> int:
        return max(above, *self.incident_views, 0) + 1

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        for notification in notifications:
            self._queue.pop(notification.incident, None)
            self._queue[notification.incident] = notification
        return []

    def unsent(self) -> list[Notification]:
        return list(self._queue.values())
