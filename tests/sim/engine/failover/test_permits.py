"""Tests permits: the controller's advance permission for agents to leave a dead path by themselves."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import NODES, ControllerHarness
from unit.agent.failover.selection.selector_harness import AGENT_CONFIG, REPORT_S, AssignmentSpec, SelectorHarness
from vagus_controller.config import Window
from vagus_controller.core.engine import TICK_S
from vagus_lab.offline import messages as build
from vagus_protocol.messages import LinkState, Observed, ObservedState

ALL = {"ab", "ba", "ac", "ca", "bc", "cb"}
WITHOUT_A = {"bc", "cb"}
PERMIT = AssignmentSpec("overlay", permit=True)
SUNDAY_3_AM = 1768100400.0


def permits(harness: ControllerHarness) -> set[str]:
    return {
        node + peer
        for node in NODES
        for peer, assignment in harness.desired(node).assignments.items()
        if assignment.permit
    }


def copy_permits(harness: ControllerHarness) -> set[str]:
    return {
        node + peer
        for node in NODES
        for peer, assignment in harness.desired(node).assignments.items()
        if assignment.copy
    }


def test_agents_may_not_fail_over_by_themselves_during_a_pause() -> None:
    harness = ControllerHarness()
    assert permits(harness) == ALL
    harness.commands.pause("node", "a", harness.now, who="operator", reason="new disk", for_s=60)
    assert permits(harness) == WITHOUT_A
    harness.start(harness.engine.dump_state(harness.now), session="s2")
    assert permits(harness) == WITHOUT_A
    harness.run(61)
    assert permits(harness) == ALL


def test_agents_may_not_fail_over_by_themselves_in_a_maintenance_window() -> None:
    harness = ControllerHarness(windows=(Window(at="sun 02:00-04:00", scope="node", target="a", reason="new disk"),))
    harness.engine.tick(harness.now, SUNDAY_3_AM)
    assert permits(harness) == WITHOUT_A
    harness.engine.tick(harness.now, SUNDAY_3_AM + 3600)
    assert permits(harness) == ALL


def test_neither_end_may_fail_over_if_one_has_automatic_moves_off() -> None:
    harness = ControllerHarness()
    harness.receive("a", "presence", build.presence("a", "b", "c", automatic=False))
    assert permits(harness) == WITHOUT_A


@pytest.mark.parametrize("settings", [{"mode": "recommend"}, {"max_moves": 2}])
def test_agents_may_not_fail_over_in_recommend_mode_or_above_the_move_limit(settings) -> None:
    harness = ControllerHarness()
    harness.engine.reconfigure(replace(harness.config, failover=replace(harness.config.failover, **settings)))
    assert not permits(harness)


def test_pairs_that_cannot_move_do_not_count_towards_the_move_limit() -> None:
    harness = ControllerHarness()
    harness.engine.reconfigure(replace(harness.config, failover=replace(harness.config.failover, max_moves=2)))
    presence = build.presence("c", "a", "b")
    peers = tuple(replace(peer, paths=("overlay",)) for peer in presence.peers)
    harness.receive("c", "presence", replace(presence, paths=presence.paths[:1], peers=peers))
    harness.run(2)
    assert permits(harness) >= {"ab", "ba"}


def test_agents_may_not_fail_over_while_a_move_is_being_verified_or_soon_after_it_fails() -> None:
    harness = ControllerHarness()
    harness.trial_response["a"] = "failed"
    harness.plan("operator", pairs=("a--b",), path="backup")
    assert permits(harness) == ALL - {"ab", "ba"}
    harness.run(2)
    assert not harness.assignment("a", "b").trial
    assert permits(harness) == ALL - {"ab", "ba"}
    harness.run(10)
    assert permits(harness) == ALL


@pytest.mark.parametrize("settings", [{}, {"max_moves": 2}], ids=["with permits", "above the move limit"])
def test_pause_stops_copies_at_once_and_across_a_restart(settings) -> None:
    harness = ControllerHarness(**settings)
    assert copy_permits(harness) == ALL
    harness.commands.pause("node", "a", harness.now, who="operator", reason="new disk", for_s=60)
    assert copy_permits(harness) == WITHOUT_A
    harness.start(harness.engine.dump_state(harness.now), session="s2")
    assert copy_permits(harness) == WITHOUT_A
    harness.run(61)
    assert copy_permits(harness) == ALL


def test_maintenance_window_stops_copies() -> None:
    harness = ControllerHarness(windows=(Window(at="sun 02:00-04:00", scope="node", target="a", reason="new disk"),))
    harness.engine.tick(harness.now, SUNDAY_3_AM)
    assert copy_permits(harness) == WITHOUT_A
    harness.engine.tick(harness.now, SUNDAY_3_AM + 3600)
    assert copy_permits(harness) == ALL


def test_neither_end_may_copy_if_one_has_automatic_moves_off() -> None:
    harness = ControllerHarness()
    harness.receive("a", "presence", build.presence("a", "b", "c", automatic=False))
    assert copy_permits(harness) == WITHOUT_A


@pytest.mark.parametrize(("settings", "allowed"), [({"mode": "recommend"}, set()), ({"max_moves": 2}, ALL)])
def test_recommend_mode_stops_copies_but_the_move_limit_does_not(settings, allowed) -> None:
    harness = ControllerHarness()
    harness.engine.reconfigure(replace(harness.config, failover=replace(harness.config.failover, **settings)))
    assert (permits(harness), copy_permits(harness)) == (set(), allowed)


def test_agents_may_copy_during_a_trial_and_the_back_off_after_it() -> None:
    harness = ControllerHarness()
    harness.trial_response["a"] = "failed"
    harness.plan("operator", pairs=("a--b",), path="backup")
    assert harness.assignment("a", "b").trial
    assert copy_permits(harness) == ALL
    harness.run(2)
    assert not harness.assignment("a", "b").trial
    assert (permits(harness), copy_permits(harness)) == (ALL - {"ab", "ba"}, ALL)


def test_agents_may_copy_while_they_wait_on_the_backup() -> None:
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.event("a", "b")
    harness.event("b", "a")
    harness.run(2)
    assert harness.assignment("a", "b").path == "backup"
    assert copy_permits(harness) == ALL


def test_move_made_before_the_controller_decides_is_recorded_as_a_failover() -> None:
    harness = ControllerHarness()
    desired = harness.desired("a")
    harness.cut("overlay", "a--b")
    harness.event("a", "b")
    moved = {"paths": {"b": "backup", "c": "overlay"}, "reflex": {"b": "backup"}}
    term = {"epoch": desired.epoch, "generation": desired.generation}
    harness.receive(
        "a", "observed", Observed(v=1, node="a", session="a-s1", state=ObservedState.APPLIED, **term, **moved)
    )
    harness.event("b", "a")
    harness.run(2 * TICK_S)
    assert (len(harness.entries("failover")), harness.entries("adopt")) == (1, [])
    assert (harness.assignment("b", "a").path, harness.assignment("b", "a").origin) == ("backup", "auto")


@pytest.mark.parametrize(
    ("settings", "assignment", "path"),
    [
        ({}, PERMIT, "backup"),
        ({}, AssignmentSpec("overlay"), "overlay"),
        ({"reflex": "off"}, PERMIT, "overlay"),
        ({"automatic": False}, PERMIT, "overlay"),
    ],
)
def test_agent_with_a_controller_needs_permission_to_leave_a_dead_path(settings, assignment, path) -> None:
    harness = SelectorHarness(replace(AGENT_CONFIG, **settings))
    harness.set_leader(True)
    harness.assign((1, 1), b=assignment)
    harness.break_link("b", "overlay")
    harness.break_link("c", "overlay")
    harness.run(REPORT_S)
    assert harness.paths == {"b": path, "c": "overlay"}


def test_agent_does_not_fail_over_an_idle_pair_until_the_pair_has_traffic() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=PERMIT)
    harness.link("b", "overlay").in_use = False
    harness.break_link("b", "overlay")
    harness.run(REPORT_S)
    assert harness.paths["b"] == "overlay"
    harness.link("b", "overlay").in_use = True
    harness.run(REPORT_S)
    assert harness.paths["b"] == "backup"


def test_agent_fails_over_by_itself_if_only_its_peer_sees_traffic() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=PERMIT)
    link = harness.link("b", "overlay")
    link.in_use, link.schedule.peer_every_s = False, 0.25
    harness.break_link("b", "overlay")
    harness.run(REPORT_S)
    assert harness.paths["b"] == "backup"


def test_replayed_message_cannot_restore_a_withdrawn_permission_to_fail_over() -> None:
    harness = SelectorHarness()
    harness.set_leader(True)
    harness.assign((1, 2), b="overlay")
    harness.assign((1, 1), b=PERMIT)
    harness.break_link("b", "overlay")
    harness.run(REPORT_S)
    assert harness.paths["b"] == "overlay"


def test_permission_to_fail_over_survives_agent_restart_and_broker_disconnect() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b=PERMIT)
    harness.restart()
    harness.assign((1, 1), b=PERMIT)
    harness.selector.on_session(False, harness.now)
    harness.break_link("b", "overlay")
    harness.run(REPORT_S)
    assert not harness.selector.is_orphaned(harness.now)
    assert harness.paths["b"] == "backup"


@pytest.mark.parametrize(
    ("peer", "blocked", "path"),
    [
        (LinkState.DOWN, (), "backup"),
        (LinkState.SUSPECT, (), "overlay"),
        (LinkState.UP, (), "overlay"),
        (LinkState.DOWN, (2380,), "overlay"),
    ],
)
def test_agent_fails_over_only_if_its_peer_agrees_and_the_standby_path_works(peer, blocked, path) -> None:
    harness = SelectorHarness()
    harness.set_leader(True)
    harness.assign((1, 1), b=PERMIT)
    for standby in harness.links["b"][1:]:
        standby.blocked_ports = blocked
    link = harness.link("b", "overlay")
    link.state, link.peer_state = LinkState.DOWN, peer
    harness.run(3)
    assert harness.paths["b"] == path
