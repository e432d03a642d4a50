"""Tests the text that records how a plan (a move of several pairs, in stages) ended."""

from __future__ import annotations

from vagus_controller.core.failover.decision import Decision
from vagus_controller.core.moves import plans_text


def test_finished_plan_counts_the_moved_pairs() -> None:
    assert plans_text.finished(moved=3, pairs=3) == "done: 3 of 3 pairs moved"


def test_stopped_plan_names_the_stage_the_pair_and_the_reason() -> None:
    stop = plans_text.stopped("in", 1, "b refused", ("a", "b"))
    assert (
        plans_text.finished(moved=0, pairs=3, stop=stop)
        == "stopped in stage 1 at a ↔ b, because b refused. 0 of 3 pairs moved"
    )


def test_rollback_names_the_restored_path() -> None:
    step = Decision(kind="switchover", pair=("a", "b"), path="backup", origin="operator", reason="work", was="overlay")
    assert plans_text.rolled_back(step, "b refused") == "rolled back to the overlay, because b refused"
