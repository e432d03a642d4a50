"""Connects the engine's notifications to the delivery threads, and reports deliveries back to the event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from time import monotonic
from typing import Final

from msgspec.structs import replace

from vagus_controller.config import NotifyConfig
from vagus_controller.core.notifications.manager import IncidentManager
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.history.event_log import EventLog
from vagus_controller.models.views import NOTIFICATION_TEST_S, ChannelView, NotificationTest
from vagus_controller.notify.dispatcher import Dispatcher

# Before sending, a channel waits for the incident state to reach the disk. After this many seconds, it sends anyway.
_PERSIST_TIMEOUT_S: Final = 5.0


class NotificationService:
    """Runs the `Dispatcher`. `wait_until_saved(timeout_s)` must block until the incident state is on disk."""

    def __init__(
        self,
        settings: NotifyConfig,
        incidents: IncidentManager,
        event_log: EventLog,
        wait_until_saved: Callable[[float], object],
    ) -> None:
        self.dispatcher = Dispatcher(settings.channel, self._persist, self._on_sent, clock=event_log.clock)
        self._incidents = incidents
        self._event_log = event_log
        self._clock = event_log.clock
        self._wait_until_saved = wait_until_saved
        self._loop: asyncio.AbstractEventLoop | None = None

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.dispatcher.start()

    async def stop(self) -> None:
        """Stop delivering, and save the unsent notifications for the next run."""
        await asyncio.to_thread(self.dispatcher.stop)
        self._incidents.save(monotonic(), final=True)

    def channels(self) -> tuple[ChannelView, ...]:
        wall = self._clock()
        views = self.dispatcher.views(lambda name: self._incidents.policy.holds.active_quiet_hours(name, wall))
        return tuple(
            replace(view, undelivered=self._undelivered(view.name)) if view.failure else view for view in views
        )

    def _undelivered(self, channel: str) -> tuple[int, ...]:
        queued = (each for each in self.dispatcher.unsent() if each.channel == channel and not each.has_arrived)
        return tuple(sorted({number for each in queued for number in (each.incident, *each.other_incidents)} - {0}))

    async def test(self, channel: str, who: str) -> NotificationTest:
        """Send a test notification and return the result. Raise `KeyError` for an unknown channel."""
        future = asyncio.wrap_future(self.dispatcher.test(channel))
        try:
            async with asyncio.timeout(NOTIFICATION_TEST_S):
                result = await future
        except TimeoutError:
            detail = f"no result within {NOTIFICATION_TEST_S:.0f} s, so the message may or may not arrive"
            result = NotificationTest(channel=channel, delivered=False, detail=detail)
        outcome = "delivered" if result.delivered else f"failed: {result.detail}"
        self._event_log.decision(who, "test", channel, "a test notification", outcome=outcome)
        return result

    def _persist(self) -> None:
        """Save the state and wait until it is on disk. `Dispatcher` calls this from a channel's thread."""
        done = threading.Event()

        def save_and_signal() -> None:
            self._incidents.save(monotonic())
            done.set()

        assert self._loop is not None
        try:
            self._loop.call_soon_threadsafe(save_and_signal)
        except RuntimeError:
            # The event loop is closed because the controller has stopped.
            return
        if done.wait(_PERSIST_TIMEOUT_S):
            self._wait_until_saved(_PERSIST_TIMEOUT_S)

    def _on_sent(self, notification: Notification) -> None:
        """Report a delivery to the engine. `Dispatcher` calls this from a channel's thread."""
        assert self._loop is not None
        try:
            self._loop.call_soon_threadsafe(self._incidents.on_delivered, notification, self._clock())
        except RuntimeError:
            return
