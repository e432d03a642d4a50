"""Tests when the controller grants and withdraws failover permits, and how an agent uses them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from unit.agent_world import REPORT_S, A, Word, World
from unit.brain_world import NODES, Floor
from vagus_controller.config import Window
from vagus_controller.core.engine import TICK_S
from vagus_lab.offline import messages as build
from vagus_protocol.messages import LinkState, Observed, ObservedState

ALL = {"ab", "ba", "ac", "ca", "bc", "cb"}
WITHOUT_A = {"bc", "cb"}
PERMIT = Word("overlay", permit=True)
SUNDAY_3_AM = 1768100400.0


def permits(floor: Floor) -> set[str]:
    return {node + peer for node in NODES for peer, word in floor.desired(node).assignments.items() if word.permit}


def test_pause_withdraws_permits_immediately_until_it_ends() -> None:
    floor = Floor()
    assert permits(floor) == ALL
    floor.commands.pause("node", "a", floor.now, who="operator", reason="new disk", for_s=60)
    assert permits(floor) == WITHOUT_A
    floor.start(floor.brain.saved(floor.now), session="s2")
    assert permits(floor) == WITHOUT_A
    floor.run(61)
    assert permits(floor) == ALL


def test_maintenance_window_withdraws_permits_until_it_ends() -> None:
    floor = Floor(windows=(Window(at="sun 02:00-04:00", scope="node", target="a", reason="new disk"),))
    floor.brain.tick(floor.now, SUNDAY_3_AM)
    assert permits(floor) == WITHOUT_A
    floor.brain.tick(floor.now, SUNDAY_3_AM + 3600)
    assert permits(floor) == ALL


def test_node_with_automatic_off_removes_permits_at_both_ends() -> None:
    floor = Floor()
    floor.say("a", "presence", build.presence("a", "b", "c", automatic=False))
    assert permits(floor) == WITHOUT_A


@pytest.mark.parametrize("settings", [{"mode": "recommend"}, {"max_moves": 2}])
def test_no_permits_in_recommend_mode_or_above_the_move_limit(settings) -> None:
    floor = Floor()
    floor.brain.reconfigure(replace(floor.config, failover=replace(floor.config.failover, **settings)))
    assert not permits(floor)


def test_pair_has_no_permit_during_trial_or_after_failed_trial() -> None:
    floor = Floor()
    floor.manner["a"] = "failed"
    floor.plan("operator", pairs=("a--b",), path="backup")
    assert permits(floor) == ALL - {"ab", "ba"}
    floor.run(2)
    assert not floor.word("a", "b").trial
    assert permits(floor) == ALL - {"ab", "ba"}
    floor.run(10)
    assert permits(floor) == ALL


def test_agents_early_move_is_recorded_as_a_failover() -> None:
    floor = Floor()
    told = floor.desired("a")
    floor.kill("overlay", "a--b")
    floor.event("a", "b")
    moved = {"paths": {"b": "backup", "c": "overlay"}, "reflex": {"b": "backup"}}
    term = {"epoch": told.epoch, "generation": told.generation}
    floor.say("a", "observed", Observed(v=1, node="a", session="a-s1", state=ObservedState.APPLIED, **term, **moved))
    floor.event("b", "a")
    floor.run(2 * TICK_S)
    assert (len(floor.entries("failover")), floor.entries("adopt")) == (1, [])
    assert (floor.word("b", "a").path, floor.word("b", "a").origin) == ("backup", "auto")


@pytest.mark.parametrize(
    ("settings", "word", "path"),
    [
        ({}, PERMIT, "backup"),
        ({}, Word("overlay"), "overlay"),
        ({"reflex": "off"}, PERMIT, "overlay"),
        ({"automatic": False}, PERMIT, "overlay"),
    ],
)
def test_agent_with_a_controller_needs_permit_to_leave_dead_path(settings, word, path) -> None:
    world = World(replace(A, **settings))
    world.led(True)
    world.say((1, 1), b=word)
    world.break_link("b", "overlay")
    world.break_link("c", "overlay")
    world.run(REPORT_S)
    assert world.paths == {"b": path, "c": "overlay"}


def test_idle_pair_uses_its_permit_only_once_it_has_traffic() -> None:
    world = World()
    world.say((1, 1), b=PERMIT)
    world.link("b", "overlay").in_use = False
    world.break_link("b", "overlay")
    world.run(REPORT_S)
    assert world.paths["b"] == "overlay"
    world.link("b", "overlay").in_use = True
    world.run(REPORT_S)
    assert world.paths["b"] == "backup"


def test_traffic_seen_only_by_the_peer_activates_the_permit() -> None:
    world = World()
    world.say((1, 1), b=PERMIT)
    link = world.link("b", "overlay")
    link.in_use, link.peer_every_s = False, 0.25
    world.break_link("b", "overlay")
    world.run(REPORT_S)
    assert world.paths["b"] == "backup"


def test_a_withdrawn_permit_cannot_be_replayed() -> None:
    world = World()
    world.led(True)
    world.say((1, 2), b="overlay")
    world.say((1, 1), b=PERMIT)
    world.break_link("b", "overlay")
    world.run(REPORT_S)
    assert world.paths["b"] == "overlay"


def test_permit_works_after_agent_restart_and_broker_disconnect() -> None:
    world = World()
    world.say((1, 1), b=PERMIT)
    world.restart()
    world.say((1, 1), b=PERMIT)
    world.conduct.on_session(False, world.now)
    world.break_link("b", "overlay")
    world.run(REPORT_S)
    assert not world.conduct.orphaned(world.now)
    assert world.paths["b"] == "backup"


@pytest.mark.parametrize(
    ("peer", "flawless", "blocked", "path"),
    [
        (LinkState.SUSPECT, True, (), "backup"),
        (LinkState.SUSPECT, False, (), "overlay"),
        (LinkState.UP, True, (), "overlay"),
        (LinkState.DOWN, True, (2380,), "overlay"),
    ],
)
def test_permitted_move_needs_peer_confirmation_and_proven_standby(peer, flawless, blocked, path) -> None:
    world = World()
    world.led(True)
    world.say((1, 1), b=PERMIT)
    for standby in world.links["b"][1:]:
        standby.blocked_ports = blocked
    link = world.link("b", "overlay")
    link.state, link.peer_state, link.was_flawless = LinkState.DOWN, peer, flawless
    world.run(3)
    assert world.paths["b"] == path
