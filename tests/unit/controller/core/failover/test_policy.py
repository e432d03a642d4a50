"""Tests the failover policy and leader election in virtual time, with scripted node reports."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from support import wording
from support.seed_share import examples
from unit.controller.core.failover.policy_harness import BLIND, DEGRADED, DOWN, PAIR, SUSPECT, UP, PolicyHarness
from vagus_controller import config
from vagus_controller.core.failover import guards
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.failover.guards_text import describe
from vagus_controller.core.failover.policy import Decision, Intent
from vagus_controller.core.leader.facts import RoleCause, RoleReason
from vagus_controller.core.leader.leadership import TAKEOVER_S, Leadership
from vagus_lab.offline import messages as build
from vagus_protocol.durations import seconds
from vagus_protocol.messages import ControllerPresence, LinkState, Observed, ObservedState, Relay


def test_pair_fails_over_when_both_ends_see_overlay_down() -> None:
    harness = PolicyHarness()
    harness.report_both(DOWN)
    (decision,) = harness.decide()
    assert (decision.kind, decision.path, decision.origin) == ("failover", "backup", "auto")
    assert wording.WENT_DOWN in decision.reason
    assert any("said so" in line for line in decision.evidence)
    assert harness.path == "backup"
    assert harness.decide() == []


def test_no_failover_when_only_one_end_sees_overlay_down() -> None:
    harness = PolicyHarness()
    harness.report("a", DOWN, peer_overlay=UP)
    harness.report("b", UP)
    assert harness.decide() == []
    assert harness.path == "overlay"


def test_pair_fails_over_when_one_end_reports_that_both_see_the_outage() -> None:
    harness = PolicyHarness()
    harness.report("b", UP)
    harness.report("a", DOWN, peer_overlay=DOWN)
    assert harness.decision_kinds() == ["failover"]


def test_pair_fails_over_on_the_report_of_one_end_when_the_other_is_silent() -> None:
    harness = PolicyHarness()
    harness.report_both()
    harness.now += 60
    harness.report("a", DOWN, peer_overlay=DOWN)
    assert harness.decision_kinds() == ["failover"]


@pytest.mark.parametrize("backup", [DOWN, SUSPECT, LinkState.UNKNOWN])
def test_pair_does_not_fail_over_to_a_backup_that_is_not_known_to_work(backup: LinkState) -> None:
    harness = PolicyHarness()
    harness.report_both(DOWN, backup)
    (decision,) = harness.decide()
    assert decision.kind == "hold"
    assert wording.CANNOT_TAKE_OVER in decision.reason
    assert harness.path == "overlay"
    harness.now += 0.5
    assert harness.decide() == []  # A blocked failover is reported only once.
    assert harness.failover.waiting(PAIR) is not None
    harness.report_both(DOWN, UP)
    assert harness.decision_kinds() == ["failover"]


def test_pair_does_not_fail_over_to_a_backup_that_has_not_answered_recently() -> None:
    harness = PolicyHarness()
    harness.report("a", DOWN, proven_s=30)
    harness.report("b", DOWN)
    assert harness.decision_kinds() == ["hold"]


@pytest.mark.parametrize(
    ("field", "value", "guard"), [("controller", BLIND, "controller"), ("paused", "works", "pause")]
)
def test_no_failover_during_a_pause_or_while_the_controller_hears_no_nodes(
    field: str, value: object, guard: str
) -> None:
    harness = PolicyHarness()
    setattr(harness, field, value)
    harness.report_both(DOWN)
    (decision,) = harness.decide()
    assert (decision.kind, decision.guard) == ("hold", guard)
    assert harness.path == "overlay"


def test_recommend_mode_recommends_a_failover_without_moving() -> None:
    harness = PolicyHarness(mode="recommend")
    harness.report_both(DOWN)
    assert harness.decision_kinds() == ["recommend"]
    assert harness.path == "overlay"


def test_move_limit_blocks_further_moves() -> None:
    harness = PolicyHarness(max_moves=1, failback_hold_s=10.0)
    harness.report_both(DOWN)
    assert harness.decision_kinds() == ["failover"]
    harness.report_both(UP, DOWN)
    assert harness.decision_kinds() == ["failback"], "the limit keeps no pair on a dead backup"
    harness.report_both(DOWN)
    (decision,) = harness.decide()
    assert decision.kind == "hold"
    assert decision.guard == GuardName.LIMIT


@pytest.mark.parametrize(("nodes", "configured", "expected"), [(5, 200, 200), (18, 200, 612), (18, 150, 150)])
def test_default_move_limit_grows_with_the_fleet_size(nodes: int, configured: int, expected: int) -> None:
    fleet = build.FleetHarness(*(f"n{number:02}" for number in range(nodes))).fleet

    def limit(moves: int) -> guards.Guard:
        context = SimpleNamespace(settings=config.FailoverConfig(max_moves=configured), fleet=fleet, moves=moves)
        return guards._check_move_limit(context)

    assert not limit(expected - 1).blocks
    assert limit(expected).blocks
    assert "which is the limit" in describe(limit(expected))


def test_failback_waits_until_the_primary_stays_healthy_for_the_hold_time() -> None:
    harness = PolicyHarness(failback_hold_s=10.0)
    harness.report_both(DOWN)
    harness.decide()
    harness.report_both(UP)
    assert harness.decide() == []
    harness.now += 8
    harness.report_both(DOWN)
    assert harness.decide() == []
    for _ in range(5):
        harness.now += 2
        harness.report_both(UP)
        assert harness.decide() == []
    harness.now += 2
    harness.report_both(UP)
    harness.now += 0.1
    (decision,) = harness.decide()
    assert (decision.kind, decision.path, decision.origin) == ("failback", "overlay", "default")


def test_brief_suspected_failure_delays_a_failback_but_does_not_restart_its_timer() -> None:
    harness = PolicyHarness(failback_hold_s=10.0)
    harness.report_both(DOWN)
    harness.decide()
    for state in (UP, UP, SUSPECT, UP, UP, SUSPECT, SUSPECT):
        harness.report("a", state)
        harness.report("b", UP)
        assert harness.decide() == []
        harness.now += 2
    harness.report_both(UP)
    assert harness.decision_kinds() == ["failback"]


def test_repeated_failover_attempts_in_one_outage_count_as_one_flap() -> None:
    harness = PolicyHarness()
    for _ in range(4):
        harness.report_both(DOWN)
        move = Decision(
            kind="failover", pair=PAIR, path="backup", was="overlay", origin="auto", reason="", automatic=True
        )
        harness.failover.record(move, harness.now)
        assert harness.failover.damping.penalty(PAIR, harness.now) == pytest.approx(1000)
        harness.failover.roll_back(PAIR, "no answer", harness.now)
        harness.now += 10


def test_pair_stays_on_the_path_chosen_by_an_operator_until_that_path_dies() -> None:
    harness = PolicyHarness(failback_hold_s=5.0)
    harness.report_both()
    harness.failover.record(
        Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason="works"), harness.now
    )
    for _ in range(20):
        harness.now += 2
        harness.report_both()
        assert harness.decide() == []
    harness.report_both(UP, DOWN)
    assert [(decision.kind, decision.path) for decision in harness.decide()] == [("failback", "overlay")]


def test_move_made_by_an_agent_is_kept_or_reverted_as_configured() -> None:
    for adopt, kind, path in ((True, "adopt", "backup"), (False, "revert", "overlay")):
        harness = PolicyHarness(adopt_reflex=adopt)
        harness.report_both()
        harness.fleet.on_observed(
            Observed(
                v=1,
                node="a",
                session="s",
                epoch=1,
                generation=1,
                state=ObservedState.APPLIED,
                paths={"b": "backup"},
                reflex={"b": "backup"},
            ),
            harness.now,
        )
        (decision,) = harness.decide()
        assert (decision.kind, decision.path) == (kind, path)


def test_etcd_members_leave_a_degraded_path_some_time_after_quorum_is_lost() -> None:
    harness = PolicyHarness(quorum_lost_for_s=3.0)
    harness.report_both(DEGRADED)
    assert harness.decide() == []
    harness.quorum_lost_since = harness.now - 1
    assert harness.decide() == []
    harness.now += 3
    harness.report_both(DEGRADED)
    (decision,) = harness.decide()
    assert decision.kind == "failover"
    assert decision.quorumless
    assert "etcd lost quorum" in decision.reason


@pytest.mark.parametrize("backup", [DEGRADED, DOWN])
def test_lost_quorum_moves_members_only_to_a_better_path(backup: LinkState) -> None:
    harness = PolicyHarness(quorum_lost_for_s=0.0)
    harness.quorum_lost_since = harness.now - 10
    harness.report_both(DEGRADED, backup)
    (hold,) = harness.proposals()
    assert hold.kind == "hold"
    assert "cannot restore it by moving traffic" in hold.reason
    harness.link_fields["backup"] = {"relay": Relay.DERP}
    (decision,) = harness.run(1, DEGRADED)
    assert (decision.kind, decision.urgent) == ("failover", False)
    harness.run(1, DEGRADED)
    assert harness.path == "backup"


STATES = st.sampled_from([UP, DOWN, DEGRADED, SUSPECT, LinkState.UNKNOWN])


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(
    st.lists(
        st.tuples(st.sampled_from("ab"), STATES, STATES, st.sampled_from([None, UP, DOWN]), st.floats(0, 20)),
        max_size=30,
    ),
    st.sampled_from(["", "paused by a test"]),
)
def test_policy_never_moves_to_an_unproven_path_or_while_paused(
    reports: list[tuple[str, LinkState, LinkState, LinkState | None, float]], paused: str
) -> None:
    harness = PolicyHarness(failback_hold_s=10.0)
    harness.paused = paused
    last: dict[str, tuple[LinkState, LinkState]] = {}
    for node, overlay, backup, peer_state, wait in reports:
        harness.now += wait
        harness.report(node, overlay, backup, peer_overlay=peer_state)
        last[node] = (overlay, backup)
        for decision in harness.decide():
            if decision.moves:
                assert not paused
                index = 0 if decision.path == "overlay" else 1
                assert last[node][index] in (UP, DEGRADED)


# --- leadership --------------------------------------------------------------------------------------------------


def presence(controller: str, session: str, epoch: int, *, online: bool = True) -> ControllerPresence:
    return ControllerPresence(v=1, controller=controller, session=session, online=online, leader=online, epoch=epoch)


def test_the_first_controller_leads_at_once_under_a_new_epoch() -> None:
    leadership = Leadership("c", "s1")
    leadership.record_epoch(7)
    change = leadership.tick(0.0, True)
    assert change is not None
    assert (change.leads, change.epoch) == (True, 8)
    assert leadership.tick(1.0, True) is None


def test_a_second_controller_stands_by_and_takes_over_when_the_first_is_gone() -> None:
    leadership = Leadership("d", "s2")
    assert leadership.on_presence(presence("c", "s1", 8)) is None
    for second in range(100):
        assert leadership.tick(float(second), True) is None
    leadership.on_presence(presence("c", "s1", 8, online=False))
    assert leadership.tick(100.0, True) is None
    change = leadership.tick(100.0 + TAKEOVER_S, True)
    assert change is not None
    assert change.epoch == 9


def test_old_leader_steps_down_when_it_sees_a_newer_epoch() -> None:
    leadership = Leadership("c", "s1")
    leadership.tick(0.0, True)
    change = leadership.on_presence(presence("d", "s2", 2))
    assert change is not None
    assert not change.leads
    assert leadership.tick(50.0, True) is None


def test_one_of_two_leaders_with_the_same_name_and_epoch_steps_down() -> None:
    first, second = Leadership("c", "s1"), Leadership("c", "s2")
    first.tick(0.0, True)
    second.tick(0.0, True)
    assert first.on_presence(presence("c", "s2", second.epoch)) is not None
    change = second.on_presence(presence("c", "s1", first.epoch))
    assert change is not None
    assert change.epoch > first.epoch, "a new epoch must supersede the other leader's assignments"
    assert (first.leads, second.leads) == (False, True)


def test_standby_takes_over_if_the_leader_left_only_an_old_message_on_the_broker() -> None:
    leadership = Leadership("d", "s2")
    leadership.on_presence(presence("c", "s1", 8), fresh=False)
    assert leadership.tick(0.0, True) is None
    leadership.on_presence(presence("c", "s1", 8))
    assert leadership.tick(100.0, True) is None, "the leader responded"
    leadership.new_session()
    assert leadership.tick(200.0, True) is None
    change = leadership.tick(200.0 + 2 * TAKEOVER_S, True)
    assert change is not None
    assert change.epoch > 8
    assert change.grounds == RoleReason(RoleCause.LEADER_SILENT, "c", 8)


def test_two_standby_controllers_take_over_at_staggered_times() -> None:
    first, other = Leadership("c", "s1"), Leadership("d", "s2")
    first.on_presence(ControllerPresence(v=1, controller="d", session="s2", online=True))
    other.on_presence(ControllerPresence(v=1, controller="c", session="s1", online=True))
    for second in range(int(TAKEOVER_S)):
        assert first.tick(float(second), True) is other.tick(float(second), True) is None
    assert other.tick(TAKEOVER_S, True) is not None
    assert first.tick(TAKEOVER_S, True) is None
    assert first.tick(2 * TAKEOVER_S, True) is not None, "the preferred controller may be frozen"


def test_leader_that_lost_its_state_picks_a_higher_epoch_than_the_agents_have_seen() -> None:
    leadership = Leadership("c", "s1")
    leadership.tick(0.0, True)
    change = leadership.on_refused(1, 41)
    assert change is not None
    assert (change.leads, change.epoch) == (True, 42)
    assert leadership.on_refused(1, 41) is None  # This refusal is about epoch 1, which the leader no longer uses.


def test_pair_is_assigned_its_primary_path_by_default() -> None:
    harness = PolicyHarness()
    harness.report_both()
    assert harness.failover.intent(harness.fleet, PAIR) == Intent(path="overlay")


def _observe_path(harness: PolicyHarness, node: str, path: str, *, by_reflex: bool = False) -> None:
    peer = "b" if node == "a" else "a"
    observed = Observed(
        v=1,
        node=node,
        session="s",
        epoch=1,
        generation=1,
        state=ObservedState.APPLIED,
        paths={peer: path},
        reflex={peer: path} if by_reflex else {},
    )
    harness.fleet.on_observed(observed, harness.now)


def test_new_leader_keeps_a_pair_on_the_path_that_it_already_uses() -> None:
    harness = PolicyHarness()
    _observe_path(harness, "a", "backup", by_reflex=True)
    _observe_path(harness, "b", "backup")
    for _ in range(3):
        harness.failover.follow(harness.fleet, harness.now)
    (adoption,) = harness.failover.pop_adopted()
    assert (adoption.kind, adoption.pair, adoption.path, adoption.origin) == ("adopt", PAIR, "backup", "reflex")
    assert wording.ADOPTED in adoption.reason
    assert harness.failover.pop_adopted() == []
    assert harness.path == "backup"


def test_new_leader_records_no_move_for_a_pair_that_is_back_on_its_primary_path() -> None:
    harness = PolicyHarness()
    for path in ("backup", "overlay"):
        _observe_path(harness, "a", path)
        _observe_path(harness, "b", path)
        harness.failover.follow(harness.fleet, harness.now)
    assert harness.failover.pop_adopted() == []
    assert harness.path == "overlay"


def test_new_leader_ignores_a_move_made_by_an_agent_if_adopt_reflex_is_off() -> None:
    harness = PolicyHarness(adopt_reflex=False)
    _observe_path(harness, "a", "backup", by_reflex=True)
    harness.failover.follow(harness.fleet, harness.now)
    assert harness.failover.pop_adopted() == []
    assert harness.path == "overlay"


def test_leader_ignores_an_absurdly_high_epoch_reported_by_an_agent() -> None:
    leadership = Leadership("c", "s")
    leadership.record_untrusted_epoch(2**63 - 1)
    change = leadership.tick(0.0, True)
    assert change is not None
    assert change.epoch == 1
    assert leadership.on_refused(1, 2**63 - 1) is None
    leadership.record_untrusted_epoch(7)
    change = leadership.on_refused(1, 7)
    assert change is not None
    assert change.epoch == 8


# --- Trials: both ends test the new path before a move is confirmed --------------------------------------------------


def test_pair_is_not_moved_again_while_its_last_move_is_being_verified() -> None:
    harness = PolicyHarness()
    harness.report_both(DOWN)
    (decision,) = harness.proposals()
    assert (decision.was, decision.urgent, decision.automatic) == ("overlay", True, True)
    assert harness.path == "overlay"  # The decision has not been recorded yet.
    harness.failover.record(decision, harness.now)
    intent = harness.failover.intents[PAIR]
    assert (intent.path, intent.trial_from) == ("backup", "overlay")
    harness.report_both(DOWN, DOWN)
    assert harness.proposals() == []
    harness.failover.confirm(PAIR, harness.now)
    assert harness.failover.intents[PAIR].trial_from == ""
    harness.report_both(UP, DOWN)
    assert harness.decision_kinds() == ["failback"]


def test_move_that_fails_verification_is_undone_and_retried_with_growing_delays() -> None:
    harness = PolicyHarness()
    harness.report_both(DOWN)
    # While the current path is dead, the retry delay is capped at a minute.
    for expected in (10, 20, 40, 60, 60, 60, 60, 60):
        (decision,) = harness.proposals()
        harness.failover.record(decision, harness.now)
        harness.failover.roll_back(PAIR, "b never had an echo", harness.now)
        intent = harness.failover.intents[PAIR]
        assert (intent.path, intent.origin, intent.trial_from) == ("overlay", "default", "")
        assert "b never had an echo" in intent.reason
        harness.now += expected - 1
        harness.report_both(DOWN)
        (hold,) = harness.proposals()
        assert hold.kind == "hold"
        assert (
            f"{wording.TRIAL_FAILED} {seconds(expected - 1)} ago: b never had an echo. {wording.RETRY_IN} 1.0 s"
            in hold.reason
        )
        backup = harness.failover.limitation(harness.fleet, PAIR, "backup", harness.now)
        assert backup.trial[1:] == (expected - 1, 1.0, "b never had an echo")
        harness.now += 1
        harness.report_both(DOWN)
    # While the current path works, the retry delay may reach ten minutes.
    harness.now += 530
    harness.report_both()
    assert harness.failover.limitation(harness.fleet, PAIR, "backup", harness.now).trial.retry_s == 10.0
    harness.now += 10
    harness.report_both()
    assert not harness.failover.limitation(harness.fleet, PAIR, "backup", harness.now)


def test_successful_move_resets_the_retry_delay() -> None:
    harness = PolicyHarness(failback_hold_s=0.0)
    harness.report_both(DOWN)
    for _ in range(3):
        harness.failover.record(harness.proposals()[0], harness.now)
        harness.failover.roll_back(PAIR, "no echo", harness.now)
        harness.now += 40
        harness.report_both(DOWN)
    assert harness.decision_kinds() == ["failover"]
    harness.report_both(UP, DOWN)
    assert harness.decision_kinds() == ["failback"]
    harness.report_both(DOWN)
    harness.failover.record(harness.proposals()[0], harness.now)
    harness.failover.roll_back(PAIR, "no echo", harness.now)
    harness.now += 11
    harness.report_both(DOWN)
    assert harness.decision_kinds() == ["failover"]


def test_rollback_remembers_that_an_operator_chose_the_previous_path() -> None:
    harness = PolicyHarness()
    harness.report_both()
    switch = Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason="works", was="overlay")
    harness.failover.record(switch, harness.now)
    harness.failover.confirm(PAIR, harness.now)
    harness.report_both(UP, DOWN)
    harness.failover.record(harness.proposals()[0], harness.now)
    harness.failover.roll_back(PAIR, "no echo", harness.now)
    assert (harness.path, harness.failover.intents[PAIR].origin) == ("backup", "operator")


def test_only_urgent_moves_happen_while_other_pairs_are_being_moved() -> None:
    harness = PolicyHarness(failback_hold_s=0.0)
    harness.report_both(DOWN)
    harness.decide()
    harness.report_both()
    harness.busy = True
    (hold,) = harness.proposals()
    assert hold.kind == "hold"
    assert hold.guard == GuardName.PLAN
    assert "12 pairs" in hold.reason
    harness.report_both(UP, DOWN)
    (decision,) = harness.proposals()
    assert (decision.kind, decision.urgent) == ("failback", True)


def test_pair_that_is_already_queued_to_move_is_not_reported_as_blocked() -> None:
    harness = PolicyHarness(failback_hold_s=0.0)
    harness.report_both(DOWN)
    harness.decide()
    harness.report_both()
    harness.busy, harness.planned = True, frozenset({PAIR})
    assert harness.proposals() == []
    assert harness.failover.waiting(PAIR) is None
    harness.report_both(UP, DOWN)
    assert [decision.urgent for decision in harness.proposals()] == [True]
