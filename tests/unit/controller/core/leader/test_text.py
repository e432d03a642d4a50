"""Tests the wording of the reason why a controller leads or stands by."""

from __future__ import annotations

import pytest

from vagus_controller.core.leader import text
from vagus_controller.core.leader.facts import RoleCause, RoleReason

REASONS = {
    RoleCause.STARTING: "it is still starting",
    RoleCause.OTHER_LEADS: "c is the leader in epoch 8",
    RoleCause.OUTRANKED: "c is the leader in epoch 8; this controller had epoch 7",
    RoleCause.FENCED: "agents follow epoch 8; this controller had epoch 7",
    RoleCause.VACANT: "there is no other leader",
    RoleCause.LEADER_SILENT: "c was the leader in epoch 8, and is not responding",
    RoleCause.COLLISION: "c also became leader in epoch 8",
    RoleCause.ORPHANED_EPOCH: "agents had accepted epoch 8, which has no leader",
    RoleCause.SHARED_EPOCH: "c follows a different decision in epoch 8",
}


@pytest.mark.parametrize("cause", RoleCause)
def test_each_reason_for_leading_or_standing_by_has_the_expected_text(cause: RoleCause) -> None:
    assert text.describe(RoleReason(cause, who="c", theirs=8, ours=7)) == REASONS[cause]
