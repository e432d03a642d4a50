"""Runs incident tracking in the controller: saves incidents, sends notifications and handles operator actions."""

from __future__ import annotations

import asyncio
import logging
import threading
from time import monotonic
from typing import Final

import msgspec

from vagus_controller.config import Config, NotifyConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.notifications import Notification, NotificationPolicy, NotificationState
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import IncidentView
from vagus_controller.models.views import ChannelView, NotificationTest
from vagus_controller.notify.dispatcher import Dispatcher
from vagus_protocol.json_text import from_json

log = logging.getLogger("vagus")

_STATE_KEY: Final = "incidents"
# Minimum seconds between saves and broadcasts for minor changes, because a large incident is 60 kB.
_SAVE_INTERVAL_S: Final = 2.0
# Maximum seconds that a channel waits for the state to reach the disk before it sends anyway.
_PERSIST_TIMEOUT_S: Final = 5.0
_TEST_TIMEOUT_S: Final = 30.0


class _SavedIncidentState(msgspec.Struct):
    incidents: msgspec.Raw
    notices: NotificationState
    unsent: list[Notification]


class IncidentService:
    def __init__(self, config: Config, engine: Engine, store: HistoryStore, event_log: EventLog) -> None:
        self.incidents = Incidents(
            engine.fleet,
            engine.failover,
            engine.members,
            store.new_incident_id,
            engine.drills.unfit,
            engine.quorum.missing,
        )
        self._engine = engine
        self._store = store
        self._event_log = event_log
        self._clock = event_log.clock
        self._notifications = NotificationPolicy(
            config.notify, engine.failover.windows, engine.fleet.site_of, config.fleet, config.http.url
        )
        self._dispatcher = Dispatcher(config.notify.channel, self._persist, self._on_sent, clock=event_log.clock)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._changed: dict[int, IncidentView] = {}
        # incident ID → its significant fields (see `_significant_fields`) when it was last published
        self._published: dict[int, tuple[object, ...]] = {}
        self._save_due = 0.0
        # State that must be saved when it changes, even if no incident has changed.
        self._pending: tuple[object, ...] = ()

    def restore(self) -> None:
        """Restore the incidents, notification records and unsent notices from the previous run."""
        data = self._store.load_state(_STATE_KEY)
        if data is None:
            return
        now = monotonic()
        try:
            saved = from_json(data, _SavedIncidentState)
            damage = self.incidents.restore(bytes(saved.incidents), now)
        except msgspec.MsgspecError as error:
            damage = str(error)
        if damage:
            log.error("the saved incidents are corrupt (%s): ongoing ones will be reopened", damage)
            return
        self._notifications.restore(saved.notices, self.incidents.reports(now), now)
        self._dispatcher.send(saved.unsent)
        self._published = {incident.id: _significant_fields(incident) for incident in self.incidents.open(now)}

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._dispatcher.start()

    def reconfigure(self, settings: NotifyConfig) -> None:
        """Apply new notification channel settings."""
        self._notifications.reconfigure(settings)
        self._dispatcher.reconfigure(settings.channel)

    async def stop(self) -> None:
        await asyncio.to_thread(self._dispatcher.stop)
        self.save(monotonic(), final=True)

    def tick(self, now: float) -> None:
        at = self._clock()
        changed = self.incidents.tick(now, at)
        for view in changed:
            # Remove and reinsert, to keep the most recently changed incident last.
            self._changed.pop(view.id, None)
            self._changed[view.id] = view.view()
        leadership = self._engine.leadership
        notifications = self._notifications.tick(changed, now, at, leads=leadership.leads, epoch=leadership.epoch)
        for dropped in self._dispatcher.send(notifications):
            self._notifications.on_dropped(dropped, now)
        before, self._pending = self._pending, (self._notifications.epoch, self.incidents.unannounced())
        has_news = notifications or any(
            _significant_fields(incident) != self._published.get(incident.id) for incident in self._changed.values()
        )
        if has_news or before != self._pending or (self._changed and now >= self._save_due):
            self._save_due = now + _SAVE_INTERVAL_S
            self.save(now)

    def on_clock_jump(self, by_s: float, since: float) -> list[int]:
        """Shift timestamps from `since` onwards by `by_s` seconds, and return the IDs of the affected incidents."""
        return self.incidents.shift_time(by_s, since)

    def save(self, now: float, *, final: bool = False) -> None:
        saved = _SavedIncidentState(
            incidents=msgspec.Raw(self.incidents.dump_state(now)),
            notices=self._notifications.snapshot(now, final=final),
            unsent=self._dispatcher.unsent(),
        )
        self._store.save_state(_STATE_KEY, msgspec.json.encode(saved))
        for view in self._changed.values():
            self._published.pop(view.id, None)
            if view.state == "open":
                self._published[view.id] = _significant_fields(view)
            self._event_log.incident(view)
        self._changed.clear()

    # --- notifications -------------------------------------------------------------------------------------------

    def problems(self) -> list[str]:
        return self._dispatcher.problems()

    def channels(self) -> tuple[ChannelView, ...]:
        wall = self._clock()
        return self._dispatcher.views(lambda name: self._notifications.active_quiet_hours(name, wall))

    async def test(self, channel: str, who: str) -> NotificationTest:
        """Send a test notification and return the result. Raise `KeyError` for an unknown channel."""
        future = asyncio.wrap_future(self._dispatcher.test(channel))
        try:
            async with asyncio.timeout(_TEST_TIMEOUT_S):
                result = await future
        except TimeoutError:
            result = NotificationTest(
                channel=channel, delivered=False, detail=f"no response within {_TEST_TIMEOUT_S:.0f} s"
            )
        outcome = "delivered" if result.delivered else f"failed: {result.detail}"
        self._event_log.decision(who, "test", channel, "a test notification", outcome=outcome)
        return result

    def _persist(self) -> None:
        """Save the state and wait until it is on disk. `Dispatcher` calls this from a channel's thread."""
        done = threading.Event()

        def save_and_signal() -> None:
            self.save(monotonic())
            done.set()

        assert self._loop is not None
        try:
            self._loop.call_soon_threadsafe(save_and_signal)
        except RuntimeError:
            # The event loop is closed because the controller has stopped.
            return
        if done.wait(_PERSIST_TIMEOUT_S):
            self._store.wait_for_state(_STATE_KEY, _PERSIST_TIMEOUT_S)

    def _on_sent(self, notification: Notification) -> None:
        """Add a delivered notice to its incident's timeline. `Dispatcher` calls this from a channel's thread."""
        assert self._loop is not None
        text = f"notified {notification.channel}: {notification.title}"
        try:
            self._loop.call_soon_threadsafe(self.incidents.remark, notification.incident, text, self._clock())
        except RuntimeError:
            return

    # --- operator actions --------------------------------------------------------------------------------------------

    def acknowledge(self, incident_id: int, who: str) -> IncidentView:
        now = monotonic()
        view = self.incidents.acknowledge(incident_id, who, now, self._clock())
        return self._record_action("acknowledge", view, "", who, now)

    def note(self, incident_id: int, text: str, who: str) -> IncidentView:
        now = monotonic()
        return self._record_action(
            "note", self.incidents.note(incident_id, text, who, now, self._clock()), text, who, now
        )

    def resolve(self, incident_id: int, note: str, who: str) -> IncidentView:
        now = monotonic()
        return self._record_action(
            "resolve", self.incidents.resolve(incident_id, note, who, now, self._clock()), note, who, now
        )

    def _record_action(self, action: str, view: IncidentView, text: str, who: str, now: float) -> IncidentView:
        reason = f"incident {view.id} ({view.title})" + (f": {text}" if text else "")
        self._event_log.decision(who, action, view.subject or "fleet", reason)
        self._changed[view.id] = view
        self.save(now)
        return view


def _significant_fields(view: IncidentView) -> tuple[object, ...]:
    return (view.state, view.severity, view.title, view.did, view.acknowledged_by, len(view.notes))
