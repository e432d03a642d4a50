"""Tests how moves are carried out, in virtual time.

A plan moves pairs in stages. Each move starts as a trial, in which both ends test the new path. Every trial must end
exactly once, in time, and with the right outcome.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from support import wording
from support.seed_share import examples
from vagus_controller.core.failover.policy import Decision, Pair
from vagus_controller.core.moves.transaction import (
    MAX_TRIAL_S,
    TRIAL_TIMEOUT_S,
    Action,
    Confirm,
    Executor,
    Finished,
    MovePlan,
    Refuse,
    RollBack,
    Try,
)
from vagus_protocol.messages import Observed, ObservedState, Verification

AB, AC, BC = ("a", "b"), ("a", "c"), ("b", "c")
State = Literal["pending", "verified", "failed", "reverted"]


def step(pair: Pair = AB, path: str = "backup", was: str = "overlay") -> Decision:
    return Decision(kind="failover", pair=pair, path=path, origin="auto", reason="r", was=was)


@dataclass
class ExecutorHarness:
    """Wraps an `Executor`, answers its questions about the fleet, and records its actions.

    Each trial gets a new generation, the number by which the agents' results are matched to the trial.
    """

    now: float = 100.0
    dead_paths: set[tuple[Pair, str]] = field(default_factory=set)
    silent_nodes: set[str] = field(default_factory=set)
    preflight_errors: dict[Pair, str] = field(default_factory=dict)
    generation: int = 0
    terms: dict[tuple[Pair, str], int] = field(default_factory=dict)
    paths: dict[Pair, str] = field(default_factory=dict)
    actions: list[Action] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.executor = Executor(self)

    def preflight(self, plan: MovePlan, step: Decision, now: float) -> str:
        return self.preflight_errors.get(step.pair, "")

    def dead(self, plan: MovePlan, step: Decision, now: float) -> bool:
        return (step.pair, step.was) in self.dead_paths

    def silent(self, node: str, now: float) -> bool:
        return node in self.silent_nodes

    def start(self, *stages: tuple[Decision, ...], urgent: bool = False, force: bool = False) -> list[Action]:
        plan = MovePlan(id=self.executor.new_id(), who="t", reason="r", stages=stages, urgent=urgent, force=force)
        return self.record(self.executor.start(plan, self.now))

    def record(self, actions: list[Action]) -> list[Action]:
        self.actions += actions
        for action in actions:
            if isinstance(action, Try):
                for decision in action.steps:
                    self.generation += 1
                    self.paths[decision.pair] = decision.path
                    for node in decision.pair:
                        self.terms[decision.pair, node] = self.generation
                    self.executor.mark_sent(decision.pair, dict.fromkeys(decision.pair, (1, self.generation)))
        return actions

    def report_result(
        self, node: str, pair: Pair, state: State, *, reason: str = "", checks: tuple[str, ...] = (), behind: int = 0
    ) -> list[Action]:
        peer = pair[1] if node == pair[0] else pair[0]
        generation = self.terms[pair, node] - behind
        path = self.paths[pair]
        verification = Verification(
            path=path, epoch=1, generation=generation, state=state, reason=reason, failed_checks=checks
        )
        return self.receive(observed(node, generation, paths={peer: path}, verifications={peer: verification}))

    def receive(self, message: Observed) -> list[Action]:
        return self.record(self.executor.on_observed(message, self.now))

    def wait(self, seconds: float) -> list[Action]:
        self.now += seconds
        return self.record(self.executor.tick(self.now))

    def outcomes(self, pair: Pair) -> list[Action]:
        return [
            action for action in self.actions if isinstance(action, Confirm | RollBack) and action.step.pair == pair
        ]


def observed(node: str, generation: int, state: ObservedState = ObservedState.APPLIED, **changes: object) -> Observed:
    return Observed(v=1, node=node, session="s", epoch=1, generation=generation, state=state, **changes)  # type: ignore[arg-type]


def test_a_trial_that_both_ends_verify_is_confirmed_at_once() -> None:
    harness = ExecutorHarness()
    (started,) = harness.start((step(),), urgent=True)
    assert isinstance(started, Try)
    harness.now += 0.02
    assert harness.report_result("a", AB, "pending") == []
    assert harness.report_result("a", AB, "verified") == []
    harness.now += 0.03
    confirmed, finished = harness.report_result("b", AB, "verified")
    assert isinstance(confirmed, Confirm)
    assert confirmed.outcome == f"{wording.MOVE_DONE}: traffic switched within 50 ms"
    assert isinstance(finished, Finished)
    assert finished.stopped == ""
    assert harness.executor.on_trial(AB) is None
    assert harness.wait(60) == []


@pytest.mark.parametrize("state", ["failed", "reverted"])
def test_move_is_rolled_back_if_it_fails_at_one_end_and_the_old_path_works(state: State) -> None:
    harness = ExecutorHarness()
    harness.start((step(),))
    harness.report_result("b", AB, "verified")
    rollback, finished = harness.report_result("a", AB, state, reason="no echo within 1 s")
    assert isinstance(rollback, RollBack)
    assert rollback.failed
    assert rollback.reason.startswith("a ")
    assert "no echo within 1 s" in rollback.reason
    assert isinstance(finished, Finished)
    assert "no echo" in finished.stopped


def test_failed_service_check_rolls_a_move_back_unless_the_old_path_is_dead() -> None:
    alive = ExecutorHarness()
    alive.start((step(),))
    rollback = alive.report_result("a", AB, "verified", checks=("web",))[0]
    assert isinstance(rollback, RollBack)
    assert "web" in rollback.reason
    dead = ExecutorHarness(dead_paths={(AB, "overlay")})
    dead.start((step(),), urgent=True)
    assert dead.report_result("a", AB, "verified", checks=("web",)) == []
    confirmed = dead.report_result("b", AB, "verified")[0]
    assert isinstance(confirmed, Confirm)
    assert "web" in confirmed.outcome
    assert "the overlay is down" in confirmed.outcome


def test_trial_timeout_names_the_node_that_did_not_answer() -> None:
    harness = ExecutorHarness()
    harness.start((step(),))
    harness.report_result("a", AB, "verified")
    assert harness.wait(TRIAL_TIMEOUT_S - 0.1) == []
    rollback = harness.wait(0.2)[0]
    assert isinstance(rollback, RollBack)
    assert "b did not answer within 5 s" in rollback.reason
    assert "a " not in rollback.reason


def test_move_off_a_dead_path_is_confirmed_even_if_only_one_end_verifies_it() -> None:
    harness = ExecutorHarness(dead_paths={(AB, "overlay")})
    harness.start((step(),), urgent=True)
    harness.report_result("b", AB, "verified")
    confirmed = harness.wait(TRIAL_TIMEOUT_S)[0]
    assert isinstance(confirmed, Confirm)
    assert "a did not answer" in confirmed.outcome


def test_move_off_a_dead_path_waits_longer_for_the_first_answer_from_an_agent() -> None:
    harness = ExecutorHarness(dead_paths={(AB, "overlay")})
    harness.start((step(),), urgent=True)
    assert harness.wait(TRIAL_TIMEOUT_S + 1) == []
    harness.report_result("a", AB, "pending")
    assert isinstance(harness.report_result("a", AB, "verified")[0], Confirm)
    other = ExecutorHarness(dead_paths={(AB, "overlay")})
    other.start((step(),), urgent=True)
    other.wait(TRIAL_TIMEOUT_S)
    assert isinstance(other.wait(MAX_TRIAL_S - TRIAL_TIMEOUT_S)[0], RollBack)


def test_move_that_fails_at_both_ends_is_rolled_back_even_to_a_dead_path() -> None:
    """Neither path works. The rollback blocks the failed path for a while, so that a third path can be tried."""
    harness = ExecutorHarness(dead_paths={(AB, "overlay")})
    harness.start((step(),), urgent=True)
    assert harness.report_result("a", AB, "failed") == []
    assert isinstance(harness.report_result("b", AB, "failed")[0], RollBack)


def test_move_verified_by_only_one_end_is_rolled_back_if_the_old_path_recovers() -> None:
    harness = ExecutorHarness(dead_paths={(AB, "overlay")})
    harness.start((step(),), urgent=True)
    harness.report_result("a", AB, "verified")
    harness.dead_paths.clear()
    assert isinstance(harness.wait(TRIAL_TIMEOUT_S)[0], RollBack)


@pytest.mark.parametrize("dead", [True, False])
def test_move_that_agents_cannot_verify_is_confirmed_only_if_the_old_path_is_dead(dead: bool) -> None:
    harness = ExecutorHarness(dead_paths={(AB, "overlay")} if dead else set())
    harness.start((step(),), urgent=dead)
    for node, peer in (AB, AB[::-1]):
        assert harness.receive(observed(node, harness.terms[AB, node], paths={peer: "backup"})) == []
    end = harness.wait(TRIAL_TIMEOUT_S)[0]
    assert isinstance(end, Confirm if dead else RollBack)
    text = end.outcome if isinstance(end, Confirm) else end.reason  # type: ignore[union-attr]
    assert f"a and b {wording.NOT_VERIFIED}" in text


def test_trial_rolls_back_when_an_agent_refuses_the_assignment() -> None:
    harness = ExecutorHarness()
    harness.start((step(),))
    term = harness.terms[AB, "a"]
    refusal = observed("a", 0, ObservedState.REFUSED, reason="no such path", refused_epoch=1, refused_generation=term)
    rollback = harness.receive(refusal)[0]
    assert isinstance(rollback, RollBack)
    assert "no such path" in rollback.reason


def test_results_from_an_earlier_trial_are_ignored() -> None:
    harness = ExecutorHarness()
    harness.start((step(),))
    harness.report_result("a", AB, "failed")
    harness.start((step(),))
    assert harness.report_result("a", AB, "failed", behind=1) == []
    harness.receive(observed("a", harness.terms[AB, "a"] - 1, ObservedState.FAILED, reason="an old word"))
    assert harness.executor.on_trial(AB) is not None


def test_trial_does_not_wait_for_an_already_silent_node() -> None:
    harness = ExecutorHarness(silent_nodes={"b"})
    harness.start((step(),), urgent=True)
    confirmed = harness.report_result("a", AB, "verified")[0]
    assert isinstance(confirmed, Confirm)
    assert "done at a" in confirmed.outcome
    assert "b is not reporting" in confirmed.outcome


def test_move_is_rolled_back_if_a_node_thought_to_be_silent_reports_a_failure() -> None:
    harness = ExecutorHarness(silent_nodes={"b"})
    harness.start((step(),))
    assert isinstance(harness.report_result("b", AB, "failed")[0], RollBack)


def test_plan_moves_one_pair_first_and_the_others_after_it() -> None:
    harness = ExecutorHarness()
    (first,) = harness.start((step(AB),), (step(AC), step(BC)))
    assert isinstance(first, Try)
    assert [decision.pair for decision in first.steps] == [AB]
    assert harness.executor.planned == {AC, BC}
    assert harness.executor.busy.pairs == 3
    harness.report_result("a", AB, "verified")
    confirmed, rest = harness.report_result("b", AB, "verified")
    assert isinstance(confirmed, Confirm)
    assert isinstance(rest, Try)
    assert [decision.pair for decision in rest.steps] == [AC, BC]
    assert harness.executor.planned == frozenset()
    for pair in (AC, BC):
        for node in pair:
            harness.report_result(node, pair, "verified")
    assert len(harness.outcomes(AC)) == len(harness.outcomes(BC)) == 1
    assert harness.executor.busy is None


def test_plan_stops_if_its_first_pair_fails_to_move() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB),), (step(AC), step(BC)))
    rollback, finished = harness.report_result("a", AB, "failed", reason="no packet came back")
    assert isinstance(rollback, RollBack)
    assert isinstance(finished, Finished)
    assert "stage 1" in finished.stopped
    assert "no packet came back" in finished.stopped
    assert harness.wait(60) == []
    assert [action for action in harness.actions if isinstance(action, Try)] == harness.actions[:1]
    assert harness.executor.recent[0].states[AC] == ("not begun", "")


def test_each_pair_of_a_stage_is_judged_by_its_own_result() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB), step(AC), step(BC)))
    for node in AB:
        harness.report_result(node, AB, "verified")
    harness.report_result("b", BC, "failed")
    assert harness.executor.on_trial(AC) is not None
    harness.report_result("a", AC, "verified")
    finished = harness.report_result("c", AC, "verified")[-1]
    assert [type(harness.outcomes(pair)[0]) for pair in (AB, AC, BC)] == [Confirm, Confirm, RollBack]
    assert isinstance(finished, Finished)
    assert finished.moved == 2
    assert "b ↔ c" in finished.stopped


def test_verified_pair_does_not_wait_for_a_slow_pair_in_its_stage() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB), step(AC)))
    for node in AB:
        harness.report_result(node, AB, "verified")
    assert [type(action) for action in harness.wait(0.5)] == [Confirm]


@pytest.mark.parametrize(("automatic", "then"), [(True, Try), (False, Finished)])
def test_only_an_automatic_plan_continues_without_a_refused_pair(automatic: bool, then: type) -> None:
    harness = ExecutorHarness(preflight_errors={AB: "not proven"})
    actions = harness.start(tuple(replace(step(pair), automatic=automatic) for pair in (AB, AC)))
    assert [type(action) for action in actions] == [Refuse, then]
    assert harness.executor.on_trial(AB) is None


def test_plan_stops_if_the_checks_before_its_next_stage_fail() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB),), (step(AC),))
    harness.preflight_errors[AC] = f"backup {wording.NOT_PROVEN}"
    harness.report_result("a", AB, "verified")
    confirmed, refused, finished = harness.report_result("b", AB, "verified")
    assert isinstance(confirmed, Confirm)
    assert isinstance(refused, Refuse)
    assert refused.reason == f"backup {wording.NOT_PROVEN}"
    assert isinstance(finished, Finished)
    assert "before stage 2" in finished.stopped


def test_urgent_or_forced_plan_skips_the_checks_before_a_move() -> None:
    for urgent, force in ((True, False), (False, True)):
        harness = ExecutorHarness(preflight_errors={AB: "whatever"})
        assert isinstance(harness.start((step(),), urgent=urgent, force=force)[0], Try)
    assert isinstance(ExecutorHarness(preflight_errors={AB: "whatever"}).start((step(),))[0], Refuse)


def test_urgent_move_starts_immediately_and_removes_pair_from_plan() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB),), (step(AC),))
    (started,) = harness.start((step(AC),), urgent=True)
    assert isinstance(started, Try)
    harness.report_result("a", AB, "verified")
    _, finished = harness.report_result("b", AB, "verified")
    assert isinstance(finished, Finished)
    assert harness.executor.on_trial(AC) is not None


def test_pair_cannot_be_in_two_trials_at_once() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB),))
    with pytest.raises(ValueError, match="on trial already"):
        harness.start((step(AB),), urgent=True)


def test_trial_timeout_starts_over_after_the_controller_reconnects_to_the_broker() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB),))
    harness.now += TRIAL_TIMEOUT_S * 3
    harness.executor.restart_timeouts(harness.now)
    assert harness.wait(TRIAL_TIMEOUT_S - 0.1) == []
    assert isinstance(harness.wait(0.2)[0], RollBack)


def test_former_leader_neither_confirms_nor_rolls_back_its_trials() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB),), (step(AC),))
    (finished,) = harness.executor.abandon("another one leads")
    assert isinstance(finished, Finished)
    assert harness.report_result("a", AB, "verified") == []
    assert harness.wait(60) == []
    assert isinstance(harness.start((step(AB),))[0], Try)


def test_many_urgent_moves_do_not_evict_operator_plans_from_history() -> None:
    harness = ExecutorHarness()
    harness.start((step(AB),))
    harness.report_result("a", AB, "failed")
    for _ in range(100):
        harness.start((step(AC),), urgent=True)
        harness.report_result("a", AC, "verified")
        harness.report_result("c", AC, "verified")
    assert harness.executor.recent[-1].plan.steps[0].pair == AB
    assert len(harness.executor.recent) < 50


RESPONSES = st.tuples(
    st.sampled_from(["a", "b", "c"]),
    st.sampled_from([AB, AC, BC]),
    st.sampled_from(["pending", "verified", "failed", "reverted", "checks", "old", "late", "applied", "refused"]),
)
EVENTS = st.lists(
    st.one_of(
        RESPONSES,
        st.tuples(st.just("wait"), st.floats(0.01, 4.0)),
        st.tuples(st.sampled_from(["die", "live"]), st.sampled_from([AB, AC, BC])),
    ),
    max_size=40,
)


@pytest.mark.slow
@given(EVENTS, st.booleans(), st.sets(st.sampled_from("abc"), max_size=2))
@settings(max_examples=examples(400))
def test_every_trial_ends_exactly_once_and_in_time_whatever_the_agents_answer(
    events: list[tuple[object, ...]], urgent: bool, silent: set[str]
) -> None:
    pairs = (AB, AC, BC)
    harness = ExecutorHarness(
        silent_nodes=silent, dead_paths={(pair, "overlay") for pair in pairs} if urgent else set()
    )
    started: dict[Pair, float] = {}
    # The latest trial result from each end of each pair.
    results: dict[tuple[Pair, str], str] = {}

    def check_invariants() -> None:
        """Check the executor's new actions against the invariants."""
        fresh, check_invariants.seen = harness.actions[check_invariants.seen :], len(harness.actions)  # type: ignore[attr-defined]
        for action in fresh:
            if isinstance(action, Try):
                for item in action.steps:
                    assert item.pair not in started, "each pair has only one trial"
                    started[item.pair] = harness.now
                    if item.pair != AB and not urgent:
                        assert isinstance(harness.outcomes(AB)[0], Confirm), "the canary goes first"
            elif isinstance(action, Confirm | RollBack):
                assert len(harness.outcomes(action.step.pair)) == 1, "a trial has exactly one outcome"
                if isinstance(action, Confirm):
                    pair = action.step.pair
                    pair_results = {node: result for (item, node), result in results.items() if item == pair}
                    if (pair, "overlay") in harness.dead_paths:
                        assert {"verified", "checks", "applied"} & set(pair_results.values()), (
                            "at least one end must report the move"
                        )
                    else:
                        waited = set(pair) - silent or set(pair)
                        assert all(pair_results.get(node) == "verified" for node in waited), pair_results
                        assert "failed" not in pair_results.values()

    check_invariants.seen = 0  # type: ignore[attr-defined]
    if urgent:
        for pair in pairs:
            assert isinstance(harness.start((step(pair),), urgent=True)[0], Try), "an urgent plan starts at once"
    else:
        harness.start((step(AB),), (step(AC), step(BC)))
    check_invariants()
    for event in events:
        if event[0] == "wait":
            harness.wait(float(event[1]))  # type: ignore[arg-type]
        elif event[0] in ("die", "live"):
            change = harness.dead_paths.add if event[0] == "die" else harness.dead_paths.discard
            change((event[1], "overlay"))  # type: ignore[arg-type]
        else:
            node, pair, response = event
            if node not in pair or pair not in started:  # type: ignore[operator]
                continue
            _respond(harness, str(node), pair, str(response), results)  # type: ignore[arg-type]
        check_invariants()
        for pair, started_at in started.items():
            if harness.executor.on_trial(pair) is not None:
                assert harness.now - started_at < MAX_TRIAL_S + 4.0, "a trial must end by its deadline"
    for _ in range(60):
        harness.wait(0.5)
        check_invariants()
    assert all(harness.outcomes(pair) for pair in started)
    assert not harness.executor.running


def _respond(
    harness: ExecutorHarness, node: str, pair: Pair, response: str, results: dict[tuple[Pair, str], str]
) -> None:
    peer = pair[1] if node == pair[0] else pair[0]
    term = harness.terms[pair, node]
    if response == "old":
        harness.report_result(node, pair, "verified", behind=term)
        return
    if response == "late":
        harness.receive(observed(node, term))
        return
    results[pair, node] = "failed" if response in ("reverted", "refused") else response
    if response == "applied":
        harness.receive(observed(node, term, paths={peer: "backup"}))
    elif response == "refused":
        harness.receive(observed(node, 0, ObservedState.REFUSED, reason="no", refused_epoch=1, refused_generation=term))
    elif response == "checks":
        harness.report_result(node, pair, "verified", checks=("web",))
    else:
        harness.report_result(node, pair, response)  # type: ignore[arg-type]
