"""Tests that the explanation from `vagusctl why` matches what the failover policy decides for a pair."""

from __future__ import annotations

import msgspec
from hypothesis import example, given
from hypothesis import strategies as st

from support import wording
from unit.controller.core.failover.policy_harness import BLIND, DEGRADED, DOWN, PAIR, SUSPECT, UP, PolicyHarness
from vagus_controller import config
from vagus_controller.config import Window
from vagus_controller.core.failover.policy import Decision
from vagus_controller.models.views import CheckView
from vagus_controller.views.explain import explain
from vagus_protocol.messages import LinkState


def explain_checks(harness: PolicyHarness) -> dict[str, CheckView]:
    checks = explain(harness.failover, harness.fleet, harness.situation, PAIR, harness.now)
    by_name = {check.what: check for check in checks}
    assert len(by_name) == len(checks)
    return by_name


def test_explanation_of_a_healthy_pair_passes_every_check() -> None:
    harness = PolicyHarness()
    harness.report_both()
    harness.decide()
    checks = explain_checks(harness)
    assert checks["assigned"].text == "the overlay is assigned by default"
    assert "a has seen the overlay as up for" in checks["overlay at a"].text
    assert "last reply" in checks["backup at b"].text
    assert {check.result for check in checks.values()} == {"pass", "info"}
    assert list(checks)[-10:] == [
        *("next move", "controller", "opt-out", "pause", "maintenance window", "limit of moves", "degraded share"),
        *("flap damping", "approval", "plan under way"),
    ]


def test_explanation_says_why_a_backup_that_is_down_is_not_proven() -> None:
    harness = PolicyHarness()
    harness.report_both(DOWN, DOWN)
    harness.decide()
    checks = explain_checks(harness)
    assert checks["overlay alive"].result == "block"
    assert checks["overlay alive"].text == "the overlay is down"
    assert checks["backup proven"].result == "block"
    assert wording.NO_REPLIES in checks["backup proven"].text
    assert checks["next move"].result == "block"


def test_explanation_gives_the_reason_for_each_rule_that_blocks_a_move() -> None:
    harness = PolicyHarness(max_moves=0, windows=(Window(at="* 00:00-24:00", reason="new routers"),))
    harness.controller, harness.paused, harness.wall = BLIND, "works", 1_800_000_000.0
    harness.announce("b", automatic=False)
    harness.report_both(DOWN)
    checks = explain_checks(harness)
    expected = {
        "controller": "lost contact",
        "opt-out": "b has `automatic = false`",
        "pause": "ann paused automatic moves for the fleet (reason: works)",
        "maintenance window": "new routers",
        "limit of moves": "the limit",
    }
    for guard, text in expected.items():
        assert checks[guard].result == "block", guard
        assert text in checks[guard].text


def test_explanation_shows_waiting_times_for_failback_retry_and_flap_damping() -> None:
    harness = PolicyHarness(failback_hold_s=60.0, damping=config.DampingConfig(suppress=1500.0))
    harness.report_both(DOWN)
    (failover,) = harness.decide()
    assert failover.kind == "failover"
    harness.run(20)
    assert explain_checks(harness)["failback"].text == f"the overlay {wording.GOOD_FOR} 19 s of the required 60 s"
    harness.run(39)
    (failback,) = harness.run(2) or harness.run(1)
    assert failback.kind == "failback"
    harness.report_both(DOWN)
    harness.failover.record(harness.proposals()[0], harness.now)
    assert explain_checks(harness)["next move"].text == "no other move starts until this one is verified"
    assert "can be rolled back to the overlay" in explain_checks(harness)["assigned"].text
    harness.failover.roll_back(PAIR, "b had no echo", harness.now)
    harness.now += 4
    harness.report_both(DOWN)
    checks = explain_checks(harness)
    assert checks["backup trials"].text == (
        f"the last move to the backup failed 4.0 s ago, because b had no echo. {wording.RETRY_IN} 6.0 s"
    )
    assert checks["backup proven"].result == "block"
    assert checks["flap damping"].result == "pass"  # Damping never blocks a move off a dead path.
    assert "a pair may always leave a path that loses traffic" in checks["flap damping"].text


def test_explanation_mentions_required_approval_and_a_running_plan() -> None:
    harness = PolicyHarness(mode="recommend", failback_hold_s=0.0)
    harness.report_both(DOWN)
    harness.busy = True
    checks = explain_checks(harness)
    assert "failover.mode is recommend" in checks["approval"].text
    assert checks["plan under way"].result == "pass"
    harness.report_both()
    assert explain_checks(harness)["plan under way"].text == "the failback of 12 pairs to the overlay is under way"


STATES = st.sampled_from([UP, DOWN, DEGRADED, SUSPECT, LinkState.UNKNOWN])


@given(
    st.lists(st.tuples(st.sampled_from("ab"), STATES, STATES, st.integers(0, 40)), max_size=25),
    st.sampled_from(["", "works"]),
    st.booleans(),
    st.booleans(),
    st.integers(0, 3),
)
@example([("a", DOWN, UP, 0), ("b", DOWN, UP, 0)], "", False, True, 1)
@example([("a", DOWN, UP, 0), ("b", DOWN, UP, 0)], "works", False, True, 1)
def test_explanation_agrees_with_the_decision_that_the_policy_makes(
    reports: list[tuple[str, LinkState, LinkState, int]], paused: str, busy: bool, automatic: bool, max_moves: int
) -> None:
    harness = PolicyHarness(failback_hold_s=10.0, max_moves=max_moves)
    harness.paused, harness.busy = paused, busy
    harness.announce("a", automatic=automatic)
    for node, overlay, backup, wait in reports:
        harness.now += wait
        harness.report(node, overlay, backup)
        # Let the policy evaluate the report, but do not carry out its decisions yet.
        proposal = {decision.pair: decision for decision in harness.proposals()}.get(PAIR)
        before = msgspec.json.encode(harness.failover.snapshot(harness.now))
        checks = explain_checks(harness)
        assert checks == explain_checks(harness)
        assert before == msgspec.json.encode(harness.failover.snapshot(harness.now))
        guards = list(checks)[list(checks).index("controller") :]
        blocked = [guard for guard in guards if checks[guard].result == "block"]
        move, _, _ = checks["next move"].text.partition(",")
        if proposal is not None and proposal.moves:
            assert not blocked
            assert move.startswith("traffic should move")
            assert move.endswith(f"to the {proposal.path}")
            assert checks[f"{proposal.path} proven"].result == "pass"
            apply_decision(harness, proposal)
        elif move.startswith("traffic should move"):
            assert blocked


def apply_decision(harness: PolicyHarness, decision: Decision) -> None:
    harness.failover.record(decision, harness.now)
    harness.failover.confirm(decision.pair, harness.now)
