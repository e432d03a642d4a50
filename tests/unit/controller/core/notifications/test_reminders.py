"""Tests how often a channel is reminded of an incident."""

from __future__ import annotations

import pytest

from vagus_controller.models.records import Severity
from vagus_lab.offline.notifications import VerdictFeedHarness, channel, notification_kinds

EVERY_FOUR_HOURS = list(range(4, 54, 4))


@pytest.mark.parametrize(
    ("state", "severity", "settings", "expected"),
    [
        ("offline", Severity.WARNING, {}, [4, 28, 52]),
        ("node down", Severity.CRITICAL, {}, EVERY_FOUR_HOURS),
        ("offline", Severity.WARNING, {"repeat_s": 14_400.0}, EVERY_FOUR_HOURS),
        ("node down", Severity.CRITICAL, {"repeat_s": 0.0}, []),
    ],
)
def test_only_automatic_reminders_of_a_warning_slow_down(state, severity, settings, expected):
    harness = VerdictFeedHarness(channel(**settings))
    harness.set_verdict("liveness", "berlin-1", state, severity)
    assert [each.severity for each in harness.run(60)] == [severity]
    hours = []
    for hour in range(1, 54):
        harness.incident_harness.fleet_harness.advance(3600)
        hours += [hour] * notification_kinds(harness.run(10)).count("lasts")
        if hour == 10:
            harness.restart()
            assert harness.run(10) == []
    assert hours == expected
