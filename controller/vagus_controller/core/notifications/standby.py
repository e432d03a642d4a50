"""Decides which controller sends a notification.

A standby controller makes the same decisions as the leader, but assumes that the leader sends the notifications. The
standby sends only two things that no other controller can send: notifications about its own problems, and updates to
incidents that the standby itself reported.

When a standby becomes the leader, it sends the notifications of the last `_RESEND_WINDOW_S` seconds. `CONFIRM_S`
seconds later, the new leader sends a "lasts" notification for the open incidents. The new leader also sends a summary.
The summary closes any incident that only the previous leader knew about.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from vagus_controller.core.assessment.kinds import row_of
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.sent import SentLog

# When a standby controller becomes the leader, it sends the notifications of the last `_RESEND_WINDOW_S` seconds again.
# The old leader may have died before sending them, and a duplicate is better than a lost notification.
_RESEND_WINDOW_S: Final = 30.0
# Seconds until a notification that may have been lost is made up for, by a reminder or a summary.
CONFIRM_S: Final = 300.0


class StandbyGate:
    def __init__(self, sent: SentLog) -> None:
        self._sent = sent
        # While this controller is a standby, it leaves notifications to the leader. The recent ones are kept here with
        # their times, by (channel, incident ID), so that this controller can send them if it takes over.
        self._assumed: dict[tuple[str, int], tuple[float, Notification]] = {}
        self.leads_since = math.inf
        # The last epoch (leadership term) in which this controller was the leader, or None if that is unknown.
        self.epoch: int | None = 0

    def set_role(self, now: float, *, leads: bool) -> None:
        self.leads_since = min(self.leads_since, now) if leads else math.inf

    def has_missed_a_term(self, epoch: int) -> bool:
        """Return whether it is unknown which notifications were sent before `epoch`.

        Either another controller was the leader in between, or this controller has lost its saved state.
        """
        return self.epoch is not None and epoch > self.epoch + 1

    def take_over(self, epoch: int) -> list[Notification]:
        """Return the recent notifications that this controller did not send while it was a standby.

        The previous leader should have sent these notifications, but it may have died first.
        """
        if self.has_missed_a_term(epoch):
            self._sent.mark_all_unconfirmed()
        self.epoch = epoch
        assumed, self._assumed = self._assumed, {}
        for key in assumed:
            self._sent.record_sender(*key, is_ours=True)
        return [notification for _, notification in assumed.values()]

    def claim(self, notification: Notification, view: IncidentReport, now: float) -> bool:
        """Return whether this controller sends the notification. If not, keep the notification for a takeover."""
        key = (notification.channel, notification.incident)
        is_local = any(trouble.kind == "controller" or row_of(trouble.kind).is_local for trouble in view.troubles)
        has_reported = (sent := self._sent.get(*key)) is not None and sent.ours
        is_ours = self.leads_since <= now or is_local or (has_reported and notification.what != "lasts")
        for incident in (notification.incident, *notification.other_incidents):
            self._sent.record_sender(notification.channel, incident, is_ours=is_ours)
        self._assumed.pop(key, None)
        if not is_ours:
            self._assumed[key] = (now, notification)
        return is_ours

    def forget(self, channel: str, incident: int) -> None:
        self._assumed.pop((channel, incident), None)

    def prune(self, now: float) -> None:
        self._assumed = {key: each for key, each in self._assumed.items() if now - each[0] < _RESEND_WINDOW_S}

    def snapshot(self, now: float) -> list[tuple[float, Notification]]:
        return [(now - at, notification) for at, notification in self._assumed.values()]

    def restore(self, assumed: Iterable[tuple[float, Notification]], epoch: int | None, now: float) -> None:
        self._assumed = {(each.channel, each.incident): (now - age, each) for age, each in assumed}
        self.epoch = epoch
