"""Tests flap damping, and how long a pair waits before it returns to its primary path. Runs in virtual time."""

from __future__ import annotations

import math
from itertools import product

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from support import wording
from support.seed_share import examples
from unit.controller.core.failover.policy_harness import DEGRADED, DOWN, PAIR, SUSPECT, UP, PolicyHarness
from vagus_controller import config
from vagus_controller.core.failover.damping import FAILURE_PENALTY, MOVE_PENALTY, FlapDamper, max_penalty
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.failover.policy import Decision, FailoverPolicy, PolicyState
from vagus_protocol.messages import LinkState

SETTINGS = config.DampingConfig()


def moves(decisions: list[Decision]) -> list[Decision]:
    return [decision for decision in decisions if decision.moves]


@pytest.mark.parametrize(("failback_hold_s", "half_cycle_s"), list(product((60.0, 5.0, 0.0), (20, 40))))
@pytest.mark.slow
def test_a_link_that_flaps_for_an_hour_settles_on_the_backup(half_cycle_s: int, failback_hold_s: float) -> None:
    harness = PolicyHarness(failback_hold_s=failback_hold_s)
    harness.run(60)
    decisions: list[tuple[float, Decision]] = []
    started_at = harness.now
    while harness.now - started_at < 3600:
        for state in (DOWN, UP):
            decisions += [(harness.now, decision) for decision in moves(harness.run(half_cycle_s, state))]
    assert harness.path == "backup"
    assert len(decisions) <= 3
    assert all(at - started_at <= 4 * half_cycle_s for at, _ in decisions)
    assert harness.failover.damping.reusable_in(PAIR, harness.now) > 0


@pytest.mark.slow
def test_damped_pair_returns_to_its_primary_path_after_the_flapping_ends() -> None:
    harness = PolicyHarness(failback_hold_s=5.0)
    for _ in range(45):
        harness.run(20, DOWN)
        harness.run(20, UP)
    remaining_s = harness.failover.damping.reusable_in(PAIR, harness.now)
    assert 0 < remaining_s <= SETTINGS.longest_s
    quiet = harness.run(remaining_s - 5)
    assert moves(quiet) == []
    waiting = harness.failover.waiting(PAIR)
    assert waiting is not None
    assert waiting.guard == GuardName.FLAPS
    assert wording.DAMPED in waiting.reason
    assert [decision.kind for decision in moves(harness.run(30))] == ["failback"]


def test_single_outage_does_not_trigger_flap_damping() -> None:
    harness = PolicyHarness(failback_hold_s=60.0)
    assert [decision.kind for decision in moves(harness.run(30, DOWN))] == ["failover"]
    assert [decision.kind for decision in moves(harness.run(62, UP))] == ["failback"]


def test_damped_pair_leaves_an_impaired_path_only_when_quorum_is_lost() -> None:
    for quorum in (False, True):
        harness = PolicyHarness(failback_hold_s=0.0, quorum_lost_for_s=3.0)
        for _ in range(30):
            harness.run(3, DOWN)
            harness.run(3, UP)
        assert harness.path == "backup"
        assert harness.failover.damping.reusable_in(PAIR, harness.now) > 60
        if quorum:
            harness.quorum_lost_since = harness.now
        early, late = moves(harness.run(2, UP, DEGRADED)), moves(harness.run(3, UP, DEGRADED))
        assert early == []
        assert [decision.path for decision in late] == (["overlay"] if quorum else [])
        assert harness.path == ("overlay" if quorum else "backup")


def test_a_damped_pair_leaves_a_dead_path_at_once() -> None:
    harness = PolicyHarness(failback_hold_s=0.0)
    for _ in range(30):
        harness.run(3, DOWN)
        harness.run(3, UP)
    assert harness.path == "backup"
    assert harness.failover.damping.reusable_in(PAIR, harness.now) > 0
    for overlay, backup, path in ((UP, DOWN, "overlay"), (DOWN, UP, "backup"), (DEGRADED, DOWN, "overlay")):
        harness.now += 1
        harness.report_both(overlay, backup)
        (decision,) = harness.decide()
        assert (decision.urgent, decision.path, harness.path) == (True, path, path)


@pytest.mark.slow
def test_wait_before_failback_doubles_if_the_path_fails_again_soon() -> None:
    harness = PolicyHarness(failback_hold_s=10.0, damping=config.DampingConfig(half_life_s=1.0))
    for hold in (10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600):
        harness.run(5, DOWN)
        assert harness.path == "backup"
        assert moves(harness.run(hold - 1, UP)) == []
        assert [decision.kind for decision in moves(harness.run(3, UP))] == ["failback"]
    harness.run(3601, UP)
    harness.run(5, DOWN)
    assert [decision.kind for decision in moves(harness.run(12, UP))] == ["failback"]


def test_failback_that_is_rolled_back_does_not_double_the_wait_before_the_next_one() -> None:
    harness = PolicyHarness(failback_hold_s=10.0, damping=config.DampingConfig(half_life_s=1.0))
    harness.run(5, DOWN)
    harness.run(10)
    harness.now += 2
    harness.report_both()
    (failback,) = harness.proposals()
    harness.failover.record(failback, harness.now)
    harness.failover.roll_back(PAIR, "no echo", harness.now)
    assert harness.path == "backup"
    harness.run(15, DOWN)
    assert harness.failover.damping.hold_s(PAIR) == 10.0
    assert [decision.kind for decision in moves(harness.run(12))] == ["failback"]


def test_failed_failback_leaves_no_penalty_and_gets_two_quick_retries() -> None:
    harness = PolicyHarness(failback_hold_s=60.0)
    harness.run(1, DOWN)
    waits = []
    for _ in range(4):
        started = harness.now
        for _ in range(200):
            harness.now += 1
            harness.report_both()
            if proposed := moves(harness.proposals()):
                break
        waits.append(harness.now - started)
        penalty = harness.failover.damping.penalty(PAIR, harness.now)
        harness.failover.record(proposed[0], harness.now)
        harness.failover.roll_back(PAIR, "no echo", harness.now)
        assert harness.failover.damping.penalty(PAIR, harness.now) == pytest.approx(penalty)
    assert waits == pytest.approx([60, 10, 20, 40 + 60], abs=1)


@pytest.mark.parametrize(("both_paths", "seconds", "restarts"), [(True, 6, False), (True, 40, True), (False, 6, True)])
def test_only_a_brief_outage_of_both_paths_does_not_restart_the_wait(
    both_paths: bool, seconds: int, restarts: bool
) -> None:
    harness = PolicyHarness(failback_hold_s=60.0)
    harness.run(1, DOWN)
    harness.run(50)
    for _ in range(seconds):
        harness.now += 1
        harness.report_both(DOWN, DOWN if both_paths else UP)
        assert not moves(harness.proposals())
    harness.run(15)
    assert harness.path == ("backup" if restarts else "overlay")


def test_flap_penalty_grows_only_when_the_primary_path_recovers_and_fails_again() -> None:
    harness = PolicyHarness(failback_hold_s=60.0)
    harness.run(1, DOWN)
    before = harness.failover.damping.penalty(PAIR, harness.now)
    harness.run(5, DOWN)
    assert harness.failover.damping.penalty(PAIR, harness.now) < before
    harness.run(5, UP)
    harness.run(1, DOWN)
    assert harness.failover.damping.penalty(PAIR, harness.now) > before


def test_operator_moves_add_no_flap_penalty() -> None:
    harness = PolicyHarness()
    harness.report_both()
    for path in ("backup", "overlay") * 10:
        switchover = Decision(
            kind="switchover", pair=PAIR, path=path, origin="operator", reason="works", was=harness.path
        )
        harness.failover.record(switchover, harness.now)
        harness.failover.confirm(PAIR, harness.now)
    assert harness.failover.damping.penalty(PAIR, harness.now) == 0


def test_damping_state_survives_a_controller_restart() -> None:
    harness = PolicyHarness(failback_hold_s=5.0, max_moves=7)
    for _ in range(3):
        harness.run(20, DOWN)
        harness.run(20, UP)
    saved = msgspec.json.encode(harness.failover.snapshot(harness.now))
    other = FailoverPolicy(harness.failover.settings, harness.failover.links)
    # Restore at time 3.0, because the monotonic clock starts over after a reboot.
    other.restore(msgspec.json.decode(saved, type=PolicyState), 3.0)
    before, after = harness.failover.damping, other.damping
    assert after.penalty(PAIR, 3.0) == pytest.approx(before.penalty(PAIR, harness.now))
    assert after.reusable_in(PAIR, 3.0) == pytest.approx(before.reusable_in(PAIR, harness.now))
    assert after.reusable_in(PAIR, 3.0) > 0
    assert after.hold_s(PAIR) == before.hold_s(PAIR) == 10.0
    assert len(other.snapshot(3.0).moves_s) == len(harness.failover.snapshot(harness.now).moves_s) > 0
    assert other.snapshot(3.0) == harness.failover.snapshot(harness.now)


def test_expired_damping_state_is_not_saved() -> None:
    damping = FlapDamper(SETTINGS, 60.0)
    damping.on_move(PAIR, 0.0, to_primary=False)
    damping.on_move(PAIR, 100.0, to_primary=True)
    assert damping.snapshot(200.0)
    assert damping.snapshot(100.0 + SETTINGS.longest_hold_s + 3600) == {}


@given(
    st.lists(st.tuples(st.sampled_from(["home", "away", "death"]), st.floats(0, 4000, allow_nan=False)), max_size=80),
    st.sampled_from([SETTINGS, config.DampingConfig(half_life_s=900.0), config.DampingConfig(longest_s=700.0)]),
)
def test_flap_penalty_is_bounded_and_damping_ends_when_predicted(
    steps: list[tuple[str, float]], options: config.DampingConfig
) -> None:
    damping = FlapDamper(options, 60.0)
    now = 0.0
    for event, wait in steps:
        now += wait
        before = damping.penalty(PAIR, now)
        if event == "death":
            damping.on_primary_failed(PAIR, now)
        else:
            damping.on_move(PAIR, now, to_primary=event == "home")
        cost = FAILURE_PENALTY if event == "death" else MOVE_PENALTY
        assert damping.penalty(PAIR, now) == pytest.approx(min(before + cost, max_penalty(options)))
        remaining_s = damping.reusable_in(PAIR, now)
        assert 0 <= remaining_s <= options.longest_s + 1e-6
        assert (remaining_s > 0) or damping.penalty(PAIR, now) <= options.suppress
        assert damping.reusable_in(PAIR, now + remaining_s + 1e-3) == 0
        if remaining_s > 2:
            assert damping.reusable_in(PAIR, now + 1) == pytest.approx(remaining_s - 1)
        assert 60.0 <= damping.hold_s(PAIR) <= options.longest_hold_s


STATES = st.sampled_from([UP, DOWN, DEGRADED, SUSPECT, LinkState.UNKNOWN])


@given(st.lists(st.tuples(STATES, STATES, st.integers(1, 90)), max_size=60), st.integers(1, 12))
@example(steps=[(DOWN, UP, 1), (UP, DOWN, 1), (DOWN, UP, 1)], max_moves=1)
@pytest.mark.slow
def test_only_a_return_from_a_dead_backup_may_exceed_the_move_limit(
    steps: list[tuple[LinkState, LinkState, int]], max_moves: int
) -> None:
    harness = PolicyHarness(failback_hold_s=0.0, max_moves=max_moves, moves_window_s=3600.0)
    move_times: list[float] = []
    for overlay, backup, duration_s in steps:
        for _ in range(duration_s):
            harness.now += 1
            harness.report_both(overlay, backup)
            for decision in moves(harness.decide()):
                if not (decision.path == "overlay" and backup is DOWN):
                    assert sum(at > harness.now - 3600 for at in move_times) < max_moves
                move_times.append(harness.now)
                assert (overlay, backup)[decision.path == "backup"] in (UP, DEGRADED)
                if decision.urgent:
                    assert (overlay, backup)[decision.was == "backup"] is DOWN


@settings(max_examples=examples(15))
@given(st.lists(st.tuples(st.integers(1, 10), st.integers(1, 300)), min_size=1, max_size=8))
@pytest.mark.slow
def test_damping_limits_moves_per_hour_for_any_flapping_pattern(cycles: list[tuple[int, int]]) -> None:
    """The wait before a failback and its doubling are turned off, so that only damping limits the moves."""
    harness = PolicyHarness(failback_hold_s=0.0, max_moves=100_000, damping=config.DampingConfig(longest_hold_s=0.0))
    move_times: list[float] = []
    started_at = harness.now
    while harness.now - started_at < 1.5 * 3600:
        for down, up in cycles:
            for state in [DOWN] * down + [UP] * up:
                harness.now += 2
                harness.report_both(state)
                move_times += [harness.now for decision in harness.decide() if decision.moves]
    # Damping starts when the penalty exceeds `suppress`, which takes at most three moves. It ends when the penalty has
    # decayed to `reuse`, at least 425 s later. After that, two moves are enough to start it again.
    max_moves_per_hour = 3 + 2 * math.ceil(
        3600 / (SETTINGS.half_life_s * math.log2(SETTINGS.suppress / SETTINGS.reuse))
    )
    assert all(sum(start <= at < start + 3600 for at in move_times) <= max_moves_per_hour for start in move_times)
