"""Test helpers for incidents and their notifications, in virtual time."""

from __future__ import annotations

from typing import Any

import msgspec

from vagus_controller.config import Channel, NotifyConfig, Window
from vagus_controller.core.detect.subject import parse_key
from vagus_controller.core.detect.verdict import Facts, Verdict
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.policy import NotificationPolicy
from vagus_controller.core.notifications.saved import NotificationState
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import TICK_S, IncidentHarness, incident_code

FOUR_NODES = {"austin": ("austin-1",), "tokyo": ("tokyo-1", "tokyo-2"), "berlin": ("berlin-1",)}
# A Sunday, 12:00 UTC.
NOON = 1_899_979_200.0


def channel(name: str = "ops", **changes: Any) -> Channel:
    """Return a channel that does not wait out blips, for tests of what is sent once a fault is reported."""
    return Channel(name=name, url="json://127.0.0.1", **{"wait_s": 0.0, **changes})


class NotificationHarness:
    """Turns an `IncidentHarness`'s incidents into notifications. `wall` is the wall-clock time at the start."""

    def __init__(
        self,
        *channels: Channel,
        windows: tuple[Window, ...] = (),
        wall: float = NOON,
        incident_harness: IncidentHarness | None = None,
    ) -> None:
        self.incident_harness = incident_harness or IncidentHarness(FOUR_NODES)
        self.channels = channels or (channel(),)
        self.windows = windows
        self.wall_offset = wall - self.incident_harness.now
        self.leads = True
        self.epoch = 1
        self.sent: list[Notification] = []
        # A summary of each notification in `sent` that does not depend on wording: its type and its `incident_code`.
        self.sent_codes: list[str] = []
        self.notifier = self.new_notifier()

    def new_notifier(self) -> NotificationPolicy:
        settings = NotifyConfig(channel=self.channels)
        site_of = self.incident_harness.site_of
        return NotificationPolicy(
            settings,
            Windows(self.windows),
            lambda node: site_of.get(node, ""),
            "harbour",
            "https://v.example",
            occurrences=self.incident_harness.incidents.occurrences,
        )

    def run(self, seconds: float) -> list[Notification]:
        before = len(self.sent)
        for _ in range(round(seconds / TICK_S)):
            changed = self.incident_harness.tick()
            now = self.incident_harness.now
            notifications = self.notifier.tick(changed, now, now + self.wall_offset, leads=self.leads)
            self.sent += notifications
            incidents = self.incident_harness.incidents
            self.sent_codes += [
                f"{notification.what}: {incident_code(incidents.find(notification.incident, now))}"
                for notification in notifications
            ]
        return self.sent[before:]

    def skip(self, seconds: float) -> list[Notification]:
        """Advance the clock in long steps, while the state of every node and link stays the same."""
        before = len(self.sent)
        for _ in range(round(seconds / 10.0)):
            self.incident_harness.fleet_harness.advance(10.0)
            now, wall = self.incident_harness.now, self.incident_harness.now + self.wall_offset
            self.sent += self.notifier.tick(
                self.incident_harness.incidents.tick(now, wall), now, wall, leads=self.leads, epoch=self.epoch
            )
        return self.sent[before:]

    def collect_codes(self, seconds: float) -> list[str]:
        """Run for `seconds` and return summaries of the new notifications, except those for resolved incidents."""
        before = len(self.sent_codes)
        self.run(seconds)
        return [code for code in self.sent_codes[before:] if not code.startswith("over: ")]

    def restart(self) -> None:
        saved = msgspec.json.decode(
            msgspec.json.encode(self.notifier.snapshot(self.incident_harness.now)), type=NotificationState
        )
        self.incident_harness.restart()
        self.notifier = self.new_notifier()
        self.notifier.restore(
            saved, self.incident_harness.incidents.reports(self.incident_harness.now), self.incident_harness.now
        )


class VerdictFeedHarness(NotificationHarness):
    """A `NotificationHarness` in which the test sets node and link states directly, so that days pass quickly."""

    run = NotificationHarness.skip

    def set_verdict(
        self, kind: Any, subject: str, state: str, severity: Severity = Severity.WARNING, facts: Facts | None = None
    ) -> None:
        self.incident_harness.feed(
            Verdict(
                kind, parse_key(kind, subject)[1], state, severity, "", (), self.incident_harness.now, facts or Facts()
            )
        )

    def restart(self) -> None:
        super().restart()
        self.epoch += 1
        self.set_verdict("controller", self.incident_harness.config.name, "connected", Severity.OK)


def notification_kinds(notifications: list[Notification]) -> list[str]:
    return [notification.what for notification in notifications]
