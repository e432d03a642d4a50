"""Tests the failover policy and leader election in virtual time, with scripted node reports."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import wording
from share import examples
from unit.pair_world import BLIND, DEGRADED, DOWN, PAIR, SUSPECT, UP, World
from vagus_controller import config
from vagus_controller.core.failover import guards
from vagus_controller.core.failover.guards_text import describe
from vagus_controller.core.failover.policy import Decision, Intent
from vagus_controller.core.failover.policy_text import limitation
from vagus_controller.core.leader.leadership import TAKEOVER_S, Leadership
from vagus_controller.models.durations import seconds
from vagus_lab.offline import messages as fleet_builders
from vagus_protocol.messages import ControllerPresence, LinkState, Observed, ObservedState, Relay


def test_pair_fails_over_when_both_ends_see_overlay_down() -> None:
    world = World()
    world.both(DOWN)
    (decision,) = world.decide()
    assert (decision.kind, decision.path, decision.origin) == ("failover", "backup", "auto")
    assert wording.DOWN_AT_BOTH_ENDS in decision.reason
    assert any("said so" in line for line in decision.evidence)
    assert world.path == "backup"
    assert world.decide() == []


def test_no_failover_when_only_one_end_sees_overlay_down() -> None:
    world = World()
    world.say("a", DOWN, peer_overlay=UP)
    world.say("b", UP)
    assert world.decide() == []
    assert world.path == "overlay"


def test_failover_when_one_end_reports_that_its_peer_agrees() -> None:
    world = World()
    world.say("b", UP)
    world.say("a", DOWN, peer_overlay=DOWN)
    assert world.kinds() == ["failover"]


def test_peer_reports_on_behalf_of_an_end_that_is_silent() -> None:
    world = World()
    world.both()
    world.now += 60
    world.say("a", DOWN, peer_overlay=DOWN)
    assert world.kinds() == ["failover"]


@pytest.mark.parametrize("backup", [DOWN, SUSPECT, LinkState.UNKNOWN])
def test_unproven_backup_blocks_failover_with_a_reason(backup: LinkState) -> None:
    world = World()
    world.both(DOWN, backup)
    (decision,) = world.decide()
    assert decision.kind == "hold"
    assert f"backup {wording.NOT_PROVEN}" in decision.reason
    assert world.path == "overlay"
    world.now += 0.5
    assert world.decide() == []  # A blocked failover is reported only once.
    assert world.failover.waiting(PAIR) is not None
    world.both(DOWN, UP)
    assert world.kinds() == ["failover"]


def test_stale_proof_of_the_backup_blocks_failover() -> None:
    world = World()
    world.say("a", DOWN, proven_s=30)
    world.say("b", DOWN)
    assert world.kinds() == ["hold"]


@pytest.mark.parametrize(
    ("field", "value", "guard"), [("controller", BLIND, "controller"), ("paused", "works", "pause")]
)
def test_blind_controller_or_pause_blocks_failover(field: str, value: object, guard: str) -> None:
    world = World()
    setattr(world, field, value)
    world.both(DOWN)
    (decision,) = world.decide()
    assert (decision.kind, decision.guard) == ("hold", guard)
    assert world.path == "overlay"


def test_recommend_mode_recommends_a_failover_without_moving() -> None:
    world = World(mode="recommend")
    world.both(DOWN)
    assert world.kinds() == ["recommend"]
    assert world.path == "overlay"


def test_move_limit_blocks_further_moves() -> None:
    world = World(max_moves=1, failback_hold_s=10.0)
    world.both(DOWN)
    assert world.kinds() == ["failover"]
    world.both(UP, DOWN)
    (decision,) = world.decide()
    assert decision.kind == "hold"
    assert "limit" in decision.reason


@pytest.mark.parametrize(("nodes", "asked", "most"), [(5, 200, 200), (18, 200, 612), (18, 150, 150)])
def test_default_move_limit_grows_with_the_fleet_size(nodes: int, asked: int, most: int) -> None:
    fleet = fleet_builders.World(*(f"n{number:02}" for number in range(nodes))).fleet

    def limit(moves: int) -> guards.Guard:
        context = SimpleNamespace(settings=config.Failover(max_moves=asked), fleet=fleet, moves=moves)
        return guards._limit(context)

    assert not limit(most - 1).blocks
    assert limit(most).blocks
    assert "investigate first" in describe(limit(most))


def test_failback_waits_for_an_uninterrupted_hold_time() -> None:
    world = World(failback_hold_s=10.0)
    world.both(DOWN)
    world.decide()
    world.both(UP)
    assert world.decide() == []
    world.now += 8
    world.both(DOWN)
    assert world.decide() == []
    for _ in range(5):
        world.now += 2
        world.both(UP)
        assert world.decide() == []
    world.now += 2
    world.both(UP)
    world.now += 0.1
    (decision,) = world.decide()
    assert (decision.kind, decision.path, decision.origin) == ("failback", "overlay", "default")


def test_false_suspicion_delays_failback_without_restarting_the_hold() -> None:
    world = World(failback_hold_s=10.0)
    world.both(DOWN)
    world.decide()
    for state in (UP, UP, SUSPECT, UP, UP, SUSPECT, SUSPECT):
        world.say("a", state)
        world.say("b", UP)
        assert world.decide() == []
        world.now += 2
    world.both(UP)
    assert world.kinds() == ["failback"]


def test_one_outage_adds_one_flap_penalty_despite_repeated_trials() -> None:
    world = World()
    for _ in range(4):
        world.both(DOWN)
        move = Decision(
            kind="failover", pair=PAIR, path="backup", was="overlay", origin="auto", reason="", automatic=True
        )
        world.failover.record(move, world.now)
        assert world.failover.damping.penalty(PAIR, world.now) == pytest.approx(1000)
        world.failover.rolled_back(PAIR, "no answer", world.now)
        world.now += 10


def test_operator_switchover_stays_until_its_path_dies() -> None:
    world = World(failback_hold_s=5.0)
    world.both()
    world.failover.record(
        Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason="works"), world.now
    )
    for _ in range(20):
        world.now += 2
        world.both()
        assert world.decide() == []
    world.both(UP, DOWN)
    assert [(d.kind, d.path) for d in world.decide()] == [("failback", "overlay")]


def test_reflex_move_is_adopted_or_reverted_as_configured() -> None:
    for adopt, kind, path in ((True, "adopt", "backup"), (False, "revert", "overlay")):
        world = World(adopt_reflex=adopt)
        world.both()
        world.fleet.on_observed(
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
            world.now,
        )
        (decision,) = world.decide()
        assert (decision.kind, decision.path) == (kind, path)


def test_lost_quorum_moves_members_off_degraded_path_after_a_delay() -> None:
    world = World(quorum_lost_for_s=3.0)
    world.both(DEGRADED)
    assert world.decide() == []
    world.quorum_lost_since = world.now - 1
    assert world.decide() == []
    world.now += 3
    world.both(DEGRADED)
    (decision,) = world.decide()
    assert decision.kind == "failover"
    assert "no quorum" in decision.reason


@pytest.mark.parametrize("backup", [DEGRADED, DOWN])
def test_lost_quorum_moves_members_only_to_a_better_path(backup: LinkState) -> None:
    world = World(quorum_lost_for_s=0.0)
    world.quorum_lost_since = world.now - 10
    world.both(DEGRADED, backup)
    (hold,) = world.wishes()
    assert hold.kind == "hold"
    assert "no other path is better" in hold.reason
    world.figures["backup"] = {"relay": Relay.DERP}
    (decision,) = world.pass_time(1, DEGRADED)
    assert (decision.kind, decision.urgent) == ("failover", False)
    world.pass_time(1, DEGRADED)
    assert world.path == "backup"


STATES = st.sampled_from([UP, DOWN, DEGRADED, SUSPECT, LinkState.UNKNOWN])


@settings(max_examples=examples(200))
@given(
    st.lists(
        st.tuples(st.sampled_from("ab"), STATES, STATES, st.sampled_from([None, UP, DOWN]), st.floats(0, 20)),
        max_size=30,
    ),
    st.sampled_from(["", "paused by a test"]),
)
def test_policy_never_moves_to_an_unproven_path_or_while_paused(
    words: list[tuple[str, LinkState, LinkState, LinkState | None, float]], paused: str
) -> None:
    world = World(failback_hold_s=10.0)
    world.paused = paused
    last: dict[str, tuple[LinkState, LinkState]] = {}
    for node, overlay, backup, heard, wait in words:
        world.now += wait
        world.say(node, overlay, backup, peer_overlay=heard)
        last[node] = (overlay, backup)
        for decision in world.decide():
            if decision.moves:
                assert not paused
                index = 0 if decision.path == "overlay" else 1
                assert last[node][index] in (UP, DEGRADED)


# --- leadership --------------------------------------------------------------------------------------------------


def presence(controller: str, session: str, epoch: int, *, online: bool = True) -> ControllerPresence:
    return ControllerPresence(v=1, controller=controller, session=session, online=online, leader=online, epoch=epoch)


def test_the_first_controller_leads_at_once_under_a_new_epoch() -> None:
    leadership = Leadership("c", "s1")
    leadership.saw_epoch(7)
    change = leadership.tick(0.0, True)
    assert change is not None
    assert (change.leads, change.epoch) == (True, 8)
    assert leadership.tick(1.0, True) is None


def test_a_second_controller_stands_by_and_takes_over_when_the_first_is_gone() -> None:
    leadership = Leadership("d", "s2")
    assert leadership.saw_presence(presence("c", "s1", 8)) is None
    for second in range(100):
        assert leadership.tick(float(second), True) is None
    leadership.saw_presence(presence("c", "s1", 8, online=False))
    assert leadership.tick(100.0, True) is None
    change = leadership.tick(100.0 + TAKEOVER_S, True)
    assert change is not None
    assert change.epoch == 9


def test_old_leader_steps_down_when_it_sees_a_newer_epoch() -> None:
    leadership = Leadership("c", "s1")
    leadership.tick(0.0, True)
    change = leadership.saw_presence(presence("d", "s2", 2))
    assert change is not None
    assert not change.leads
    assert leadership.tick(50.0, True) is None


def test_two_leaders_with_same_name_and_epoch_resolve_to_one() -> None:
    one, two = Leadership("c", "s1"), Leadership("c", "s2")
    one.tick(0.0, True)
    two.tick(0.0, True)
    assert one.saw_presence(presence("c", "s2", two.epoch)) is not None
    change = two.saw_presence(presence("c", "s1", one.epoch))
    assert change is not None
    assert change.epoch > one.epoch, "what the other told under the same epoch must not stand"
    assert (one.leads, two.leads) == (False, True)


def test_standby_takes_over_if_retained_leader_does_not_respond() -> None:
    leadership = Leadership("d", "s2")
    leadership.saw_presence(presence("c", "s1", 8), fresh=False)
    assert leadership.tick(0.0, True) is None
    leadership.saw_presence(presence("c", "s1", 8))
    assert leadership.tick(100.0, True) is None, "it answered"
    leadership.new_session()
    assert leadership.tick(200.0, True) is None
    change = leadership.tick(200.0 + 2 * TAKEOVER_S, True)
    assert change is not None
    assert change.epoch > 8
    assert "is not responding" in change.reason


def test_two_standby_controllers_take_over_at_staggered_times() -> None:
    one, two = Leadership("c", "s1"), Leadership("d", "s2")
    one.saw_presence(ControllerPresence(v=1, controller="d", session="s2", online=True))
    two.saw_presence(ControllerPresence(v=1, controller="c", session="s1", online=True))
    for second in range(int(TAKEOVER_S)):
        assert one.tick(float(second), True) is two.tick(float(second), True) is None
    assert two.tick(TAKEOVER_S, True) is not None
    assert one.tick(TAKEOVER_S, True) is None
    assert one.tick(2 * TAKEOVER_S, True) is not None, "the other may be hanging"


def test_leader_without_saved_state_raises_its_epoch_above_the_agents() -> None:
    leadership = Leadership("c", "s1")
    leadership.tick(0.0, True)
    change = leadership.was_refused(1, 41)
    assert change is not None
    assert (change.leads, change.epoch) == (True, 42)
    assert leadership.was_refused(1, 41) is None  # A refusal of an earlier epoch is ignored.


def test_pair_is_assigned_its_primary_path_by_default() -> None:
    world = World()
    world.both()
    assert world.failover.intent(world.fleet, PAIR) == Intent(path="overlay")


def _uses(world: World, node: str, path: str, *, alone: bool = False) -> None:
    peer = "b" if node == "a" else "a"
    observed = Observed(
        v=1,
        node=node,
        session="s",
        epoch=1,
        generation=1,
        state=ObservedState.APPLIED,
        paths={peer: path},
        reflex={peer: path} if alone else {},
    )
    world.fleet.on_observed(observed, world.now)


def test_new_leader_adopts_the_path_in_use_and_records_it_once() -> None:
    world = World()
    _uses(world, "a", "backup", alone=True)
    _uses(world, "b", "backup")
    for _ in range(3):
        world.failover.follow(world.fleet, world.now)
    (found,) = world.failover.take_found()
    assert (found.kind, found.pair, found.path, found.origin) == ("adopt", PAIR, "backup", "reflex")
    assert wording.ADOPTED in found.reason
    assert world.failover.take_found() == []
    assert world.path == "backup"


def test_new_leader_records_nothing_for_a_pair_back_on_primary() -> None:
    world = World()
    for path in ("backup", "overlay"):
        _uses(world, "a", path)
        _uses(world, "b", path)
        world.failover.follow(world.fleet, world.now)
    assert world.failover.take_found() == []
    assert world.path == "overlay"


def test_new_leader_ignores_reflex_move_when_adoption_is_off() -> None:
    world = World(adopt_reflex=False)
    _uses(world, "a", "backup", alone=True)
    world.failover.follow(world.fleet, world.now)
    assert world.failover.take_found() == []
    assert world.path == "overlay"


def test_leader_ignores_absurd_epoch_claims_but_outbids_plausible_ones() -> None:
    leadership = Leadership("c", "s")
    leadership.heard_epoch(2**63 - 1)
    change = leadership.tick(0.0, True)
    assert change is not None
    assert change.epoch == 1
    assert leadership.was_refused(1, 2**63 - 1) is None
    leadership.heard_epoch(7)
    change = leadership.was_refused(1, 7)
    assert change is not None
    assert change.epoch == 8


# --- trials ------------------------------------------------------------------------------------------------------


def test_a_move_on_trial_is_left_alone_until_it_is_confirmed_or_rolled_back() -> None:
    world = World()
    world.both(DOWN)
    (decision,) = world.wishes()
    assert (decision.was, decision.urgent, decision.automatic) == ("overlay", True, True)
    assert world.path == "overlay"  # The decision has not been recorded yet.
    world.failover.record(decision, world.now)
    intent = world.failover.intents[PAIR]
    assert (intent.path, intent.trial_from) == ("backup", "overlay")
    world.both(DOWN, DOWN)
    assert world.wishes() == []
    world.failover.confirmed(PAIR, world.now)
    assert world.failover.intents[PAIR].trial_from == ""
    world.both(UP, DOWN)
    assert world.kinds() == ["failback"]


def test_failed_trial_restores_the_path_and_doubles_the_retry_delay() -> None:
    world = World()
    world.both(DOWN)
    # While the current path is dead, the retry delay is capped at a minute.
    for expected in (10, 20, 40, 60, 60, 60, 60, 60):
        (decision,) = world.wishes()
        world.failover.record(decision, world.now)
        world.failover.rolled_back(PAIR, "b never had an echo", world.now)
        intent = world.failover.intents[PAIR]
        assert (intent.path, intent.origin, intent.trial_from) == ("overlay", "default", "")
        assert "b never had an echo" in intent.reason
        world.now += expected - 1
        world.both(DOWN)
        (hold,) = world.wishes()
        assert hold.kind == "hold"
        assert (
            f"{wording.TRIAL_FAILED} {seconds(expected - 1)} ago: b never had an echo; {wording.RETRY_IN} 1.0 s"
            in hold.reason
        )
        assert wording.TRIAL_FAILED in limitation(world.failover.limitation(world.fleet, PAIR, "backup", world.now))
        world.now += 1
        world.both(DOWN)
    # While the current path works, the retry delay may reach ten minutes.
    world.now += 530
    world.both()
    assert f"{wording.RETRY_IN} 10 s" in limitation(world.failover.limitation(world.fleet, PAIR, "backup", world.now))
    world.now += 10
    world.both()
    assert not world.failover.limitation(world.fleet, PAIR, "backup", world.now)


def test_successful_trial_resets_the_retry_delay() -> None:
    world = World(failback_hold_s=0.0)
    world.both(DOWN)
    for _ in range(3):
        world.failover.record(world.wishes()[0], world.now)
        world.failover.rolled_back(PAIR, "no echo", world.now)
        world.now += 40
        world.both(DOWN)
    assert world.kinds() == ["failover"]
    world.both(UP, DOWN)
    assert world.kinds() == ["failback"]
    world.both(DOWN)
    world.failover.record(world.wishes()[0], world.now)
    world.failover.rolled_back(PAIR, "no echo", world.now)
    world.now += 11
    world.both(DOWN)
    assert world.kinds() == ["failover"]


def test_rollback_to_an_operators_path_keeps_the_operator_origin() -> None:
    world = World()
    world.both()
    switch = Decision(kind="switchover", pair=PAIR, path="backup", origin="operator", reason="works", was="overlay")
    world.failover.record(switch, world.now)
    world.failover.confirmed(PAIR, world.now)
    world.both(UP, DOWN)
    world.failover.record(world.wishes()[0], world.now)
    world.failover.rolled_back(PAIR, "no echo", world.now)
    assert (world.path, world.failover.intents[PAIR].origin) == ("backup", "operator")


def test_only_urgent_moves_happen_while_a_plan_is_running() -> None:
    world = World(failback_hold_s=0.0)
    world.both(DOWN)
    world.decide()
    world.both()
    world.busy = True
    (hold,) = world.wishes()
    assert hold.kind == "hold"
    assert hold.guard == "plan under way"
    assert "12 pairs" in hold.reason
    world.both(UP, DOWN)
    (decision,) = world.wishes()
    assert (decision.kind, decision.urgent) == ("failback", True)


def test_pair_queued_in_the_running_plan_is_not_reported_as_blocked() -> None:
    world = World(failback_hold_s=0.0)
    world.both(DOWN)
    world.decide()
    world.both()
    world.busy, world.planned = True, frozenset({PAIR})
    assert world.wishes() == []
    assert world.failover.waiting(PAIR) is None
    world.both(UP, DOWN)
    assert [decision.urgent for decision in world.wishes()] == [True]
