"""Delivers notifications through Apprise.

Each channel has its own thread, so a channel that hangs delays nothing else. Failed deliveries are retried with
exponential backoff.

A channel's queue holds only the newest notification of each incident. For example, an incident may begin and end while
the channel is down. The channel later gets a single notification, which reports the incident as resolved. So an
alert is not tried again while it is out of date: when its incident is ending, or the controller's line is just back.

Once a notification has reached some of the channel's targets, or may have, it has a `progress` (see `attempt.py`). Its
retries then go only to the other targets, come after all other notifications, and end after a day.

A notification stays in the controller's saved state until the channel has accepted it. If the controller is killed
while sending, it may send the notification twice, but it never loses the notification.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.reminders import DEFAULT_REPEAT_S
from vagus_controller.core.notifications.wait import DEFAULT_WAIT_S
from vagus_controller.models.records import Severity
from vagus_controller.models.views import ChannelView, NotificationTest
from vagus_controller.notify import resolver
from vagus_controller.notify.attempt import DeliveryAttempt
from vagus_controller.notify.delivery_record import DeliveryRecord
from vagus_controller.notify.sender import TIMEOUT_S, AppriseSender
from vagus_protocol.durations import seconds

log = logging.getLogger("vagus.notify")

_RETRY_S: Final = 5.0
_MAX_RETRY_S: Final = 300.0
# The longest pause that a service can ask for, so that one wrong answer does not silence a channel.
_MAX_RETRY_AFTER_S: Final = 3600.0
_MAX_WAITING: Final = 100
# A notification that is delayed by this many seconds or more mentions the delay.
_LATE_S: Final = 60.0
# Notifications are sent in order, until one has been failing for this many seconds. Newer ones are then sent first, so
# that a message that is always rejected (as spam, for example) cannot block the queue.
_IN_ORDER_S: Final = 30.0
# Seconds for which a notification with a `progress` is retried.
_KEEP_PARTIAL_S: Final = 86400.0
_STOP_WAIT_S: Final = 2.0


class Dispatcher:
    """Queues notifications and delivers them to all channels.

    `persist` must block until the notifications that `unsent` returns are on disk. `on_sent` is called with each
    delivered notification. Both callbacks run in the channels' threads.
    """

    def __init__(
        self,
        channels: Iterable[Channel],
        persist: Callable[[], None],
        on_sent: Callable[[Notification], None],
        timeout_s: float = TIMEOUT_S,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._make_worker: Callable[[Channel], _ChannelWorker] = lambda channel: _ChannelWorker(
            channel, persist, on_sent, timeout_s, clock
        )
        self._workers = {channel.name: self._make_worker(channel) for channel in channels}
        self._started = False
        # The saved results of channels that are not configured yet, because the disk is slow.
        self._restored: dict[str, DeliveryRecord] = {}

    def restore(self, records: Mapping[str, DeliveryRecord]) -> None:
        """Continue from the results of an earlier run. Call this before `start`."""
        self._restored = dict(records)
        for name, worker in self._workers.items():
            worker.restore(self._restored.pop(name, worker.record))

    def records(self) -> dict[str, DeliveryRecord]:
        return self._restored | {name: worker.record for name, worker in self._workers.items()}

    def reconfigure(self, channels: Iterable[Channel]) -> None:
        """Replace the set of channels. An existing channel keeps its queued notifications, even if its URL changes."""
        previous, self._workers = self._workers, {}
        for channel in channels:
            worker = previous.pop(channel.name, None)
            if worker is None:
                worker = self._make_worker(channel)
                worker.record = self._restored.pop(channel.name, worker.record)
                if self._started:
                    worker.thread.start()
            else:
                worker.reconfigure(channel)
            self._workers[channel.name] = worker
        for removed in previous.values():
            removed.stop()

    def start(self) -> None:
        self._started = True
        for worker in self._workers.values():
            worker.thread.start()

    def stop(self) -> None:
        """Stop all channels, and wait up to two seconds for deliveries in progress."""
        for worker in self._workers.values():
            worker.stop()
        deadline = monotonic() + _STOP_WAIT_S
        for worker in self._workers.values():
            if worker.thread.is_alive():
                worker.thread.join(max(0.0, deadline - monotonic()))

    def send(self, notifications: Iterable[Notification]) -> list[Notification]:
        """Queue the notifications, and return any older notifications that were dropped because a queue was full."""
        return [
            old
            for notification in notifications
            if notification.channel in self._workers
            for old in self._workers[notification.channel].add(notification)
        ]

    def on_line(self, *, is_down: bool, holds_alerts: bool) -> None:
        """Follow the state of the controller's line. When the line is back, the channels try again at once."""
        for worker in self._workers.values():
            worker.on_line(is_down=is_down, holds_alerts=holds_alerts)

    def hold_retries(self, incidents: frozenset[int]) -> None:
        """Do not retry the failed notifications of these incidents, because newer ones are about to replace them."""
        for worker in self._workers.values():
            worker.hold_retries(incidents)

    def count_failures(self) -> int:
        return sum(worker.failed for worker in self._workers.values())

    def test(self, channel: str) -> Future[NotificationTest]:
        """Queue a test notification for `channel`. Raises `KeyError` if the channel is unknown."""
        return self._workers[channel].test()

    def unsent(self) -> list[Notification]:
        """Return the notifications that are queued or currently being sent."""
        return [notification for worker in self._workers.values() for notification in worker.unsent()]

    def views(self, quiet: Callable[[str], str]) -> tuple[ChannelView, ...]:
        return tuple(worker.view(quiet(name)) for name, worker in self._workers.items())

    def problems(self) -> list[str]:
        return [worker.problem() for worker in self._workers.values() if worker.failure]


class _ChannelWorker:
    """The queue and delivery thread of one channel. Only that thread uses the Apprise service."""

    def __init__(
        self,
        channel: Channel,
        persist: Callable[[], None],
        on_sent: Callable[[Notification], None],
        timeout_s: float,
        clock: Callable[[], float],
    ) -> None:
        self.channel = channel
        self.thread = threading.Thread(target=self._run, name=f"vagus-notify-{channel.name}", daemon=True)
        self.record = DeliveryRecord()
        self._set_up_failure = ""
        self._persist = persist
        self._on_sent = on_sent
        self._sender = AppriseSender(timeout_s)
        self._clock = clock
        self._lock = threading.Lock()
        self._wake = threading.Condition(self._lock)
        # The newest undelivered notification of each incident, by incident ID.
        self._waiting: dict[int, Notification] = {}
        # The monotonic times of the first and the latest failed delivery of each queued notification, by incident ID.
        self._failed_between: dict[int, tuple[float, float]] = {}
        self._tests: list[Future[NotificationTest]] = []
        self._stopping = False
        self._needs_set_up = True
        self._retry_at = 0.0
        # When the channel last gave a reason to retry everything at once.
        self._resumed_at = -inf
        # The service has asked for a pause until this time. Unlike `_retry_at`, it also delays new notifications.
        self._paused_until = 0.0
        self._failures = 0
        self.failed = self._dropped = 0
        self._is_line_down = self._holds_alerts = False
        self._receding: frozenset[int] = frozenset()

    # --- Methods that any thread may call ----------------------------------------------------------------------------

    @property
    def failure(self) -> str:
        return self._set_up_failure or self.record.failure

    def restore(self, record: DeliveryRecord) -> None:
        """Call this before the thread starts. If the channel was failing, its waiting alerts have had their attempt."""
        self.record, now = record, monotonic()
        if record.failure:
            self._failed_between = {each.incident: (now, now) for each in self.unsent() if each.is_about_contact}

    def add(self, notification: Notification) -> list[Notification]:
        with self._lock:
            replaced = self._waiting.pop(notification.incident, None)
            self._waiting[notification.incident] = notification.replacing(replaced)
            by_worth = sorted(self._waiting, key=lambda incident: self._waiting[incident].progress is None)
            removed = [self._waiting.pop(incident) for incident in by_worth[:-_MAX_WAITING]]
            dropped = [each for each in removed if each.progress is None]
            self._dropped += len(dropped)
            for each in (notification, *removed):
                self._failed_between.pop(each.incident, None)
            # The channel may work again, so a new notification does not wait for the next retry.
            self._retry_at = 0.0
            self._wake.notify()
        return dropped

    def on_line(self, *, is_down: bool, holds_alerts: bool) -> None:
        if (is_down, holds_alerts) == (self._is_line_down, self._holds_alerts):
            return
        with self._lock:
            if self._is_line_down and not is_down:
                self._resume()
            self._is_line_down, self._holds_alerts = is_down, holds_alerts
            self._wake.notify()

    def hold_retries(self, incidents: frozenset[int]) -> None:
        if incidents != self._receding:
            with self._lock:
                self._receding = incidents
                self._wake.notify()

    def test(self) -> Future[NotificationTest]:
        future: Future[NotificationTest] = Future()
        with self._lock:
            self._tests.append(future)
            self._wake.notify()
        return future

    def reconfigure(self, channel: Channel) -> None:
        """Apply new channel settings, which also reloads the URL and resets the retry delay."""
        with self._lock:
            self.channel, self._needs_set_up = channel, True
            self._resume()
            self._wake.notify()

    def _resume(self) -> None:
        self._retry_at, self._failures, self._resumed_at = 0.0, 0, monotonic()

    def unsent(self) -> list[Notification]:
        with self._lock:
            return list(self._waiting.values())

    def stop(self) -> None:
        with self._lock:
            self._stopping = True
            self._wake.notify()

    def problem(self) -> str:
        return f"notification channel {self.channel.name} is failing: {self.failure}"

    def view(self, quiet: str) -> ChannelView:
        channel = self.channel
        with self._lock:
            return ChannelView(
                name=channel.name,
                service=self._sender.name,
                severities=channel.severities,
                kinds=channel.kinds,
                sites=channel.sites,
                repeat_s=DEFAULT_REPEAT_S if channel.repeat_s is UNSET else channel.repeat_s,
                wait_s=DEFAULT_WAIT_S if channel.wait_s is UNSET else channel.wait_s,
                automatic_repeat=channel.repeat_s is UNSET,
                automatic_wait=channel.wait_s is UNSET,
                quiet=quiet,
                state="fails" if self.failure else "works" if self.record.sent else "idle",
                waiting=len(self._waiting),
                sent=self.record.sent,
                failed=self.failed,
                dropped=self._dropped,
                last_sent_at=self.record.sent_at,
                last_failed_at=self.record.failed_at,
                failure=self.failure,
                quiet_hours=channel.quiet,
                quiet_severities=channel.quiet_severities,
                recovery=channel.recovery,
            )

    # --- Methods that run in the delivery thread ---------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            with self._lock:
                if not (self._stopping or self._tests or self._needs_set_up):
                    self._wake.wait(self._wait_s())
                if self._stopping:
                    return
                tests, self._tests = self._tests, []
                due = None if tests else self._next_notification()
                needs_set_up, self._needs_set_up = self._needs_set_up, False
            if needs_set_up:
                self._set_up()
            # If the process is out of threads, the next round tries again.
            with suppress(RuntimeError):
                resolver.RESOLVER.watch(self._sender.hosts)
            for test in tests:
                # A caller that stops waiting cancels its test.
                if test.set_running_or_notify_cancel():
                    test.set_result(self._send_test())
            if due is not None:
                self._deliver(due)

    def _set_up(self) -> None:
        url = self._sender.url
        self._set_up_failure = self._sender.set_up(self.channel)
        if self._sender.url != url:
            self._paused_until = 0.0
        if not self._set_up_failure:
            self.record = self.record.for_url(self._sender.url)

    def _next_notification(self) -> Notification | None:
        """Return the oldest notification that is due, skipping those that have been failing for `_IN_ORDER_S`.

        If only such notifications are left, return the one whose last attempt was longest ago.
        """
        now = monotonic()
        stuck = {each: last for each, (first, last) in self._failed_between.items() if now - first >= _IN_ORDER_S}
        due = (each for each in self._sendable() if self._due_at(each) <= now)
        return min(due, key=lambda each: (each.progress is not None, stuck.get(each.incident, -inf)), default=None)

    def _sendable(self) -> list[Notification]:
        """Return the notifications that may be sent. Each notification gets a first attempt."""
        about_line = (number for number, each in self._waiting.items() if self._holds_alerts and each.is_about_contact)
        held = self._receding.union(about_line).intersection(self._failed_between)
        return [each for number, each in self._waiting.items() if number not in held]

    def _due_at(self, notification: Notification) -> float:
        first, last = self._failed_between.get(notification.incident, (0.0, -inf))
        if notification.progress is None or last < self._resumed_at:
            return max(self._retry_at, self._paused_until)
        # Each such notification has its own backoff. Together, they settle at one attempt in `_MAX_RETRY_S`.
        return max(last + min(last - first + _RETRY_S, _MAX_RETRY_S * len(self._waiting)), self._paused_until)

    def _wait_s(self) -> float:
        return max(min([resolver.RETRY_S, *(self._due_at(each) - monotonic() for each in self._sendable())]), 0.0)

    def _send_test(self) -> NotificationTest:
        title = "vagus: test notification"
        notification = Notification(
            channel=self.channel.name,
            incident=0,
            what="began",
            severity=Severity.INFO,
            title=title,
            text=f"If you can read this, {self.channel.name} works.",
        )
        started_at, attempt = monotonic(), DeliveryAttempt(now=self._clock())
        failure = self._sender.send(self.channel, notification, attempt)
        self._record_result(failure, attempt if attempt.progress.reached else None)
        detail = failure or f"delivered in {seconds(monotonic() - started_at)}"
        return NotificationTest(channel=self.channel.name, delivered=not failure, detail=detail)

    def _deliver(self, notification: Notification) -> None:
        if not (self._failures or notification.progress):
            # Save the state before sending. The controller could restart right after the delivery. It must then still
            # know about this notification, in order to report the incident's recovery later.
            self._persist()
        waited = 0.0 if notification.at is None else self._clock() - notification.at
        delay_note = (f"\n(Delivery was delayed by {seconds(waited)}.)") if waited >= _LATE_S else ""
        worked_at = -inf if self.record.failure else self.record.sent_at or -inf
        attempt = DeliveryAttempt(notification.progress, self._clock(), worked_at)
        is_expired = self._clock() - attempt.progress.since > _KEEP_PARTIAL_S
        failure = "" if is_expired else self._sender.send(self.channel, notification, attempt, delay_note)
        is_finished = not (failure or attempt.is_postponed)
        progress = attempt.progress if attempt.progress.reached or attempt.progress.unanswered else None
        is_first_arrival = bool(attempt.progress.reached) and not notification.has_arrived
        # A retry that skipped its targets says nothing about the channel.
        if failure or (is_finished and (notification.progress is None or progress != notification.progress)):
            self._record_result(failure, attempt if is_first_arrival else None)
        with self._lock:
            if failure and progress is None:
                self._retry_at = monotonic() + min(_RETRY_S * 2**self._failures, _MAX_RETRY_S)
                self._failures = min(self._failures + 1, 10)
            elif is_first_arrival:
                self._retry_at, self._failures = 0.0, 0
            if self._waiting.get(notification.incident) is notification:
                first, _ = self._failed_between.pop(notification.incident, (monotonic(), 0.0))
                if is_finished:
                    del self._waiting[notification.incident]
                else:
                    self._waiting[notification.incident] = replace(notification, progress=progress)
                    self._failed_between[notification.incident] = first, monotonic()
        if is_first_arrival:
            self._on_sent(notification)
        if is_finished or progress != notification.progress:
            self._persist()

    def _record_result(self, failure: str, arrived: DeliveryAttempt | None = None) -> None:
        """`arrived` is the attempt if it was the first to reach a target. That counts as sent, even with a failure."""
        with self._lock:
            previous, self._set_up_failure = self.failure, ""
            record = self.record.for_url(self._sender.url) if self._sender.url else self.record
            if failure and arrived:
                record = record.after("", arrived.now)
            self.record = record.after(failure, self._clock())
            self._paused_until = monotonic() + min(self._sender.retry_after_s, _MAX_RETRY_AFTER_S)
            if failure:
                self.failed += 1
            else:
                self._resume()
        if failure and not previous:
            log.warning("%s", self.problem())
        elif previous and not failure:
            log.info("notification channel %s works again", self.channel.name)
