"""Standing permits: when the controller grants and withdraws them, and what an agent does with one."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from unit import fleet_builders as build
from unit.agent_world import REPORT_S, A, Word, World
from unit.brain_world import NODES, Floor
from vagus_controller.config import Window
from vagus_controller.core.brain import TICK_S
from vagus_protocol.messages import LinkState, Observed, ObservedState

ALL = {"ab", "ba", "ac", "ca", "bc", "cb"}
WITHOUT_A = {"bc", "cb"}
PERMIT = Word("overlay", permit=True)
SUNDAY_3_AM = 1768100400.0


def permits(floor: Floor) -> set[str]:
    return {node + peer for node in NODES for peer, word in floor.desired(node).assignments.items() if word.permit}


def test_a_pause_withdraws_them_at_once_and_until_it_ends() -> None:
    floor = Floor()
    assert permits(floor) == ALL
    floor.commands.pause("node", "a", floor.now, who="operator", reason="new disk", for_s=60)
    assert permits(floor) == WITHOUT_A
    floor.start(floor.brain.saved(floor.now), session="s2")
    assert permits(floor) == WITHOUT_A
    floor.run(61)
    assert permits(floor) == ALL


def test_so_does_a_maintenance_window() -> None:
    floor = Floor(windows=(Window(at="sun 02:00-04:00", scope="node", target="a", reason="new disk"),))
    floor.brain.tick(floor.now, SUNDAY_3_AM)
    assert permits(floor) == WITHOUT_A
    floor.brain.tick(floor.now, SUNDAY_3_AM + 3600)
    assert permits(floor) == ALL


def test_a_node_that_opts_out_takes_them_from_its_peers_too() -> None:
    floor = Floor()
    floor.say("a", "presence", build.presence("a", "b", "c", automatic=False))
    assert permits(floor) == WITHOUT_A


@pytest.mark.parametrize("settings", [{"mode": "recommend"}, {"max_moves": 2}])
def test_there_are_none_where_a_person_decides_or_all_pairs_together_would_pass_the_limit(settings) -> None:
    floor = Floor()
    floor.brain.reconfigure(replace(floor.config, failover=replace(floor.config.failover, **settings)))
    assert not permits(floor)


def test_a_pair_has_none_on_trial_and_after_a_failed_one() -> None:
    floor = Floor()
    floor.manner["a"] = "failed"
    floor.plan("operator", pairs=("a--b",), path="backup")
    assert permits(floor) == ALL - {"ab", "ba"}
    floor.run(2)
    assert not floor.word("a", "b").trial
    assert permits(floor) == ALL - {"ab", "ba"}
    floor.run(10)
    assert permits(floor) == ALL


def test_a_permitted_move_that_is_reported_before_the_other_end_agrees_is_an_ordinary_failover() -> None:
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
def test_an_agent_that_is_led_leaves_a_dead_path_with_a_permit_only(settings, word, path) -> None:
    world = World(replace(A, **settings))
    world.led(True)
    world.say((1, 1), b=word)
    world.break_link("b", "overlay")
    world.break_link("c", "overlay")
    world.run(REPORT_S)
    assert world.paths == {"b": path, "c": "overlay"}


def test_a_quiet_pair_waits_for_the_controller_until_it_has_traffic() -> None:
    world = World()
    world.say((1, 1), b=PERMIT)
    world.link("b", "overlay").in_use = False
    world.break_link("b", "overlay")
    world.run(REPORT_S)
    assert world.paths["b"] == "overlay"
    world.link("b", "overlay").in_use = True
    world.run(REPORT_S)
    assert world.paths["b"] == "backup"


def test_traffic_that_only_the_peer_has_seen_so_far_is_enough() -> None:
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


def test_a_permit_outlasts_the_controller_and_returns_after_a_restart() -> None:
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
def test_it_needs_the_peers_word_and_a_proven_standby(peer, flawless, blocked, path) -> None:
    world = World()
    world.led(True)
    world.say((1, 1), b=PERMIT)
    for standby in world.links["b"][1:]:
        standby.blocked_ports = blocked
    link = world.link("b", "overlay")
    link.state, link.peer_state, link.was_flawless = LinkState.DOWN, peer, flawless
    world.run(3)
    assert world.paths["b"] == path
