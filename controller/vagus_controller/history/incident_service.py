"""Runs incident tracking in the controller: saves incidents, sends notifications and handles operator actions."""

from __future__ import annotations

import asyncio
import logging
import threading
from time import monotonic
from typing import Final

import msgspec

from vagus_controller.config import Config, Notify
from vagus_controller.core.engine import Brain
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.notifications import Notice, Notices, Saved
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.store import Store
from vagus_controller.models.records import IncidentView
from vagus_controller.models.views import ChannelView, NotificationTest
from vagus_controller.notify.dispatcher import Messenger
from vagus_protocol.json_text import from_json

log = logging.getLogger("vagus")

_KEY: Final = "incidents"
# Minimum seconds between saves and broadcasts for minor changes, because a large incident is 60 kB.
_EVERY_S: Final = 2.0
# Maximum seconds that a channel waits for the state to reach the disk before it sends anyway.
_PERSIST_S: Final = 5.0
_TEST_S: Final = 30.0


class _Saved(msgspec.Struct):
    incidents: msgspec.Raw
    notices: Saved
    unsent: list[Notice]


class IncidentService:
    def __init__(self, config: Config, brain: Brain, store: Store, event_log: EventLog) -> None:
        self.incidents = Incidents(
            brain.fleet, brain.failover, brain.members, store.new_incident_id, brain.drills.unfit, brain.quorum.missing
        )
        self._brain = brain
        self._store = store
        self._event_log = event_log
        self._clock = event_log.clock
        self._notices = Notices(
            config.notify, brain.failover.windows, brain.fleet.site_of, config.fleet, config.http.url
        )
        self._messenger = Messenger(config.notify.channel, self._persist, self._sent, clock=event_log.clock)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._changed: dict[int, IncidentView] = {}
        # incident ID → its significant fields (see `_news`) when it was last published
        self._told: dict[int, tuple[object, ...]] = {}
        self._due = 0.0
        # State that must be saved when it changes, even if no incident has changed.
        self._pending: tuple[object, ...] = ()

    def restore(self) -> None:
        """Restore the incidents, notification records and unsent notices from the previous run."""
        kept = self._store.load_state(_KEY)
        if kept is None:
            return
        now = monotonic()
        try:
            saved = from_json(kept, _Saved)
            damage = self.incidents.restore(bytes(saved.incidents), now)
        except msgspec.MsgspecError as error:
            damage = str(error)
        if damage:
            log.error("the saved incidents are corrupt (%s): ongoing ones will be reopened", damage)
            return
        self._notices.restore(saved.notices, self.incidents.every(now), now)
        self._messenger.send(saved.unsent)
        self._told = {each.id: _news(each) for each in self.incidents.open(now)}

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._messenger.start()

    def reconfigure(self, settings: Notify) -> None:
        """Apply new notification channel settings."""
        self._notices.reconfigure(settings)
        self._messenger.reconfigure(settings.channel)

    async def stop(self) -> None:
        await asyncio.to_thread(self._messenger.stop)
        self.save(monotonic(), final=True)

    def tick(self, now: float) -> None:
        at = self._clock()
        changed = self.incidents.tick(now, at)
        for view in changed:
            # Remove and reinsert, to keep the most recently changed incident last.
            self._changed.pop(view.id, None)
            self._changed[view.id] = view.view()
        leadership = self._brain.leadership
        notices = self._notices.tick(changed, now, at, leads=leadership.leads, epoch=leadership.epoch)
        for dropped in self._messenger.send(notices):
            self._notices.dropped(dropped, now)
        before, self._pending = self._pending, (self._notices.epoch, self.incidents.unannounced())
        news = notices or any(_news(each) != self._told.get(each.id) for each in self._changed.values())
        if news or before != self._pending or (self._changed and now >= self._due):
            self._due = now + _EVERY_S
            self.save(now)

    def clock_moved(self, by_s: float, since: float) -> list[int]:
        """Shift timestamps from `since` onwards by `by_s` seconds, and return the IDs of the affected incidents."""
        return self.incidents.move(by_s, since)

    def save(self, now: float, *, final: bool = False) -> None:
        saved = _Saved(
            incidents=msgspec.Raw(self.incidents.saved(now)),
            notices=self._notices.saved(now, final=final),
            unsent=self._messenger.unsent(),
        )
        self._store.keep_state(_KEY, msgspec.json.encode(saved))
        for view in self._changed.values():
            self._told.pop(view.id, None)
            if view.state == "open":
                self._told[view.id] = _news(view)
            self._event_log.incident(view)
        self._changed.clear()

    # --- notifications -------------------------------------------------------------------------------------------

    def problems(self) -> list[str]:
        return self._messenger.problems()

    def channels(self) -> tuple[ChannelView, ...]:
        wall = self._clock()
        return self._messenger.views(lambda name: self._notices.silence(name, wall))

    async def test(self, channel: str, who: str) -> NotificationTest:
        """Send a test notification and return the result. Raise `KeyError` for an unknown channel."""
        future = asyncio.wrap_future(self._messenger.test(channel))
        try:
            async with asyncio.timeout(_TEST_S):
                found = await future
        except TimeoutError:
            found = NotificationTest(channel=channel, delivered=False, detail=f"no response within {_TEST_S:.0f} s")
        outcome = "delivered" if found.delivered else f"failed: {found.detail}"
        self._event_log.decision(who, "test", channel, "a test notification", outcome=outcome)
        return found

    def _persist(self) -> None:
        """Save the state and wait until it is on disk. `Messenger` calls this from a channel's thread."""
        done = threading.Event()

        def keep() -> None:
            self.save(monotonic())
            done.set()

        assert self._loop is not None
        try:
            self._loop.call_soon_threadsafe(keep)
        except RuntimeError:
            # The event loop is closed because the controller has stopped.
            return
        if done.wait(_PERSIST_S):
            self._store.wait_for_state(_KEY, _PERSIST_S)

    def _sent(self, notice: Notice) -> None:
        """Add a delivered notice to its incident's timeline. `Messenger` calls this from a channel's thread."""
        assert self._loop is not None
        text = f"notified {notice.channel}: {notice.title}"
        try:
            self._loop.call_soon_threadsafe(self.incidents.remark, notice.incident, text, self._clock())
        except RuntimeError:
            return

    # --- operator actions --------------------------------------------------------------------------------------------

    def acknowledge(self, incident_id: int, who: str) -> IncidentView:
        now = monotonic()
        done = self.incidents.acknowledge(incident_id, who, now, self._clock())
        return self._written("acknowledge", done, "", who, now)

    def note(self, incident_id: int, text: str, who: str) -> IncidentView:
        now = monotonic()
        return self._written("note", self.incidents.note(incident_id, text, who, now, self._clock()), text, who, now)

    def resolve(self, incident_id: int, note: str, who: str) -> IncidentView:
        now = monotonic()
        return self._written(
            "resolve", self.incidents.resolve(incident_id, note, who, now, self._clock()), note, who, now
        )

    def _written(self, action: str, done: IncidentView, words: str, who: str, now: float) -> IncidentView:
        reason = f"incident {done.id} ({done.title})" + (f": {words}" if words else "")
        self._event_log.decision(who, action, done.subject or "fleet", reason)
        self._changed[done.id] = done
        self.save(now)
        return done


def _news(view: IncidentView) -> tuple[object, ...]:
    return (view.state, view.severity, view.title, view.did, view.acknowledged_by, len(view.notes))
