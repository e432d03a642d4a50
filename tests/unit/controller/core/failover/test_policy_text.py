"""Tests the wording for moves that are blocked by a pause, a limit or a node's setting."""

from __future__ import annotations

import pytest

from support import wording
from vagus_controller.core.failover import policy_text
from vagus_controller.core.failover.decision import Decision
from vagus_controller.core.failover.guards import DegradedShare, Guard, GuardFacts, GuardName, MoveCount, OptOut
from vagus_controller.core.failover.pause import Pause

PROPOSAL = Decision(
    kind="failover", pair=("a", "b"), path="backup", origin="auto", reason=f"the overlay {wording.WENT_DOWN}"
)


@pytest.mark.parametrize(
    ("name", "facts", "expected"),
    [
        (GuardName.OPT_OUT, OptOut("a"), "a has `automatic = false` in its agent.toml"),
        (
            GuardName.PAUSE,
            Pause(1, "node", "a", "new disk", "ann", 60.0),
            "ann paused automatic moves for node a (reason: new disk)",
        ),
        (GuardName.LIMIT, MoveCount(2, 2, 30.0), "vagus has made 2 automatic moves in 30 s, which is the limit"),
        (
            GuardName.SHARE,
            DegradedShare(6, 3, 10),
            "6 of 10 pairs need to move for poor quality alone, and more than 3 suggest a common cause",
        ),
    ],
    ids=["opt-out", "pause", "move limit", "degraded share"],
)
def test_text_of_a_blocked_move_names_the_obstacle_and_the_reason_for_the_move(
    name: GuardName, facts: GuardFacts, expected: str
) -> None:
    reason, _ = policy_text.blocked(PROPOSAL, Guard(name, blocks=True, facts=facts))
    assert reason == f"the overlay {wording.WENT_DOWN}, but the move to the backup is blocked, because {expected}"
