"""Tests the owner's settings that keep a notification from being sent, and the order in which they apply."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from vagus_controller.config import NotifyConfig, Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.holds_text import HoldReason
from vagus_controller.core.notifications.policy import NotificationPolicy
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import IncidentHarness
from vagus_lab.offline.notifications import FOUR_NODES, NOON, channel
from vagus_protocol.messages import Mute

AT_NOON = ("sun 11:00-13:00",)


@pytest.fixture(scope="module")
def incident() -> IncidentReport:
    """Return a warning about a dead overlay at one node."""
    harness = IncidentHarness(FOUR_NODES)
    harness.cut("overlay", "austin-1")
    harness.run(60)
    (report,) = harness.incidents.reports(harness.now)
    return report


def reason(incident, *, quiet=(), maintenance=(), mutes=(), wall=NOON, **changes) -> HoldReason | None:
    owner = channel(quiet=quiet, quiet_severities=(Severity.CRITICAL,))
    windows = Windows(tuple(Window(at=at, reason="test") for at in maintenance))
    policy = NotificationPolicy(NotifyConfig(channel=(owner,)), windows, str, "home", "")
    policy.silences.mutes = mutes
    return policy.holds.reason(owner, replace(incident, **changes), "began", 0.0, wall)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, None),
        ({"quiet": AT_NOON}, HoldReason.QUIET_HOURS),
        ({"quiet": AT_NOON, "severity": Severity.CRITICAL}, None),
        ({"maintenance": AT_NOON}, HoldReason.MAINTENANCE),
        ({"maintenance": AT_NOON, "wall": NOON + 2 * 3600}, None),
        ({"maintenance": AT_NOON, "quiet": AT_NOON}, HoldReason.QUIET_HOURS),
    ],
)
def test_first_matching_rule_is_reported_as_the_reason_for_suppression(incident, changes, expected) -> None:
    assert reason(incident, **changes) == expected


@pytest.mark.parametrize(("scope", "target", "expected"), [("node", "austin-1", None), ("fleet", "", HoldReason.MUTE)])
def test_only_a_mute_of_the_fleet_hides_a_lost_quorum(incident, scope, target, expected) -> None:
    mutes = (Mute(scope=scope, target=target, who="ines", since=0, until=2**32),)
    assert reason(incident, mutes=mutes) == HoldReason.MUTE
    assert reason(incident, mutes=mutes, quorum_lost=True) == expected
