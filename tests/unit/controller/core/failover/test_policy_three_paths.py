"""Tests failover and failback for a pair with three paths, the last of which is metered."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from support import wording
from unit.controller.core.failover.policy_harness import DEGRADED, DOWN, PAIR, UP, PolicyHarness
from vagus_controller.core.failover.policy import Decision
from vagus_controller.views.explain import explain
from vagus_protocol.messages import Link, LinkState, PathOffer, PeerOffer, Presence, Report

PATHS = ("overlay", "backup", "lte")
HOLD_S = 10.0


class ThreePathHarness(PolicyHarness):
    def __init__(self) -> None:
        super().__init__(failback_hold_s=HOLD_S)

    def announce(self, node: str, *, automatic: bool = True) -> None:
        offers = tuple(PathOffer(name=path, metered=path == "lte", idle_interval_s=5.0) for path in PATHS)
        peer = PeerOffer(name="b" if node == "a" else "a", addresses=(), paths=PATHS)
        presence = Presence(v=1, node=node, session="s", online=True, boot_id="1", paths=offers, peers=(peer,))
        self.fleet.on_presence(presence, self.now)

    def report_states(self, states: Mapping[str, LinkState]) -> None:
        """Send a report from both ends. Paths missing from `states` are up."""
        self.seq += 1
        for node, peer in (PAIR, PAIR[::-1]):
            links = tuple(
                Link(
                    peer=peer,
                    path=path,
                    state=states.get(path, UP),
                    # A metered path is probed only every 5 s, so its last reply is older.
                    proven_s=30.0 if states.get(path) is DOWN else 6.0 if path == "lte" else 0.1,
                    reason="said so",
                    since_s=0.5,
                )
                for path in PATHS
            )
            report = Report(v=1, node=node, session="s", seq=self.seq, boot_id="1", interval_s=2.0, links=links)
            self.fleet.on_report(report, self.now)

    def run_with(self, seconds: int, **states: LinkState) -> list[Decision]:
        decisions = []
        for _ in range(seconds):
            self.now += 1.0
            self.report_states(states)
            decisions += self.decide()
        return decisions


def moves(decisions: list[Decision]) -> list[tuple[str, str]]:
    return [(decision.kind, decision.path) for decision in decisions]


def test_failover_picks_the_first_working_path_in_order() -> None:
    harness = ThreePathHarness()
    assert moves(harness.run_with(2, overlay=DOWN)) == [("failover", "backup")]
    harness = ThreePathHarness()
    assert moves(harness.run_with(2, overlay=DOWN, backup=DOWN)) == [("failover", "lte")]


def test_when_the_backup_dies_too_the_metered_path_is_next() -> None:
    harness = ThreePathHarness()
    harness.run_with(2, overlay=DOWN)
    assert moves(harness.run_with(2, overlay=DOWN, backup=DOWN)) == [("failover", "lte")]


def test_pair_does_not_move_when_all_of_its_paths_are_dead() -> None:
    harness = ThreePathHarness()
    (decision,) = harness.run_with(2, overlay=DOWN, backup=DOWN, lte=DOWN)
    assert decision.kind == "hold"
    assert f"backup is also down and {wording.CANNOT_TAKE_OVER}" in decision.reason
    assert f"lte is also down and {wording.CANNOT_TAKE_OVER}" in decision.reason
    assert harness.path == "overlay"


def test_pair_leaves_the_metered_path_once_the_backup_has_stayed_healthy() -> None:
    harness = ThreePathHarness()
    harness.run_with(2, overlay=DOWN, backup=DOWN)
    assert moves(harness.run_with(int(HOLD_S), overlay=DOWN)) == []
    (decision,) = harness.run_with(2, overlay=DOWN)
    assert (decision.kind, decision.path, decision.urgent) == ("failover", "backup", False)
    assert decision.reason == f"the backup {wording.RECOVERED}, {wording.PREFERRED_TO} path lte"
    assert decision.evidence == ("the backup was proven from both ends for 10 s",)
    assert moves(harness.run_with(60, overlay=DOWN)) == [], "the pair stays on the backup"


def test_pair_returns_to_the_primary_path_if_primary_and_backup_recover_together() -> None:
    harness = ThreePathHarness()
    harness.run_with(2, overlay=DOWN, backup=DOWN)
    assert moves(harness.run_with(int(HOLD_S) + 2)) == [("failback", "overlay")]


def test_pair_does_not_move_to_a_flapping_backup() -> None:
    harness = ThreePathHarness()
    harness.run_with(2, overlay=DOWN, backup=DOWN)
    for _ in range(5):
        assert moves(harness.run_with(int(HOLD_S) - 2, overlay=DOWN)) == []
        assert moves(harness.run_with(1, overlay=DOWN, backup=DOWN)) == []
    assert harness.path == "lte"


def test_pair_stays_on_healthy_metered_path_while_backup_is_degraded() -> None:
    harness = ThreePathHarness()
    harness.run_with(2, overlay=DOWN, backup=DOWN)
    assert moves(harness.run_with(60, overlay=DOWN, backup=DEGRADED)) == []


def test_pair_stays_on_a_metered_path_chosen_by_an_operator_until_that_path_dies() -> None:
    harness = ThreePathHarness()
    harness.report_states({})
    harness.failover.record(
        Decision(kind="switchover", pair=PAIR, path="lte", origin="operator", reason="test", was="overlay"), harness.now
    )
    harness.failover.confirm(PAIR, harness.now)
    assert moves(harness.run_with(60)) == []
    assert moves(harness.run_with(2, lte=DOWN)) == [("failback", "overlay")]


@pytest.mark.parametrize("dead_path", ["overlay", "backup"])
def test_explanation_shows_progress_towards_failback(dead_path: str) -> None:
    harness = ThreePathHarness()
    harness.run_with(2, overlay=DOWN, backup=DOWN)
    harness.run_with(3, **{dead_path: DOWN})
    checks = explain(harness.failover, harness.fleet, harness.situation, PAIR, harness.now)
    (text,) = (check.text for check in checks if check.what == "failback")
    if dead_path == "overlay":
        assert "traffic cannot move back to the overlay" in text
        assert f"backup {wording.GOOD_FOR} 2.0 s of the required 10 s" in text
    else:
        assert text == f"the overlay {wording.GOOD_FOR} 2.0 s of the required 10 s"
