"""Tests the rules that keep a notification from being sent, and the order in which they apply."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from vagus_controller.config import Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.notifications.suppression import RULES, DueNotification, Suppression, suppression_reason
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import IncidentHarness
from vagus_lab.offline.notifications import FOUR_NODES, NOON, channel
from vagus_protocol.messages import Mute

AT_NOON = Windows((Window(at="sun 11:00-13:00", reason="test"),))


@pytest.fixture(scope="module")
def due() -> DueNotification:
    """Return the first notification about a dead overlay at one node. No suppression rule applies to it."""
    harness = IncidentHarness(FOUR_NODES)
    harness.cut("overlay", "austin-1")
    harness.run(60)
    (incident,) = harness.incidents.reports(harness.now)
    return DueNotification(
        channel=channel(quiet_severities=(Severity.CRITICAL,)),
        incident=incident,
        kind="began",
        severity=Severity.WARNING,
        routine_spike=False,
        quiet_hours=Windows(()),
        maintenance=Windows(()),
        site_of=harness.site_of.__getitem__,
        wall=NOON,
    )


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, None),
        ({"routine_spike": True}, Suppression.ROUTINE_SPIKE),
        ({"quiet_hours": AT_NOON}, Suppression.QUIET_HOURS),
        ({"quiet_hours": AT_NOON, "severity": Severity.CRITICAL}, None),
        ({"maintenance": AT_NOON}, Suppression.MAINTENANCE),
        ({"maintenance": AT_NOON, "wall": NOON + 2 * 3600}, None),
        ({"maintenance": AT_NOON, "quiet_hours": AT_NOON}, Suppression.QUIET_HOURS),
    ],
)
def test_first_matching_rule_is_reported_as_the_reason_for_suppression(
    due: DueNotification, changes: dict[str, Any], expected: Suppression | None
) -> None:
    assert suppression_reason(replace(due, **changes)) == expected


def test_every_reason_to_suppress_a_notification_has_a_rule() -> None:
    assert [name for name, _ in RULES] == list(Suppression)


@pytest.mark.parametrize(("scope", "target", "expected"), [("node", "austin-1", None), ("fleet", "", Suppression.MUTE)])
def test_only_a_mute_of_the_fleet_hides_a_lost_quorum(due: DueNotification, scope, target, expected) -> None:
    muted = replace(due, mutes=(Mute(scope=scope, target=target, who="ines", since=0, until=2**32),))
    assert suppression_reason(muted) == Suppression.MUTE
    assert suppression_reason(replace(muted, incident=replace(due.incident, quorum_lost=True))) == expected
