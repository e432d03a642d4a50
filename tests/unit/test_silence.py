"""Tests that problems of the controller itself cause no node incidents and no moves."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from share import examples
from vagus_lab.offline.incidents import IncidentWorld

CITIES = {"austin": ("austin-1", "austin-2"), "tokyo": ("tokyo-1",), "berlin": ("berlin-1",)}
MEMBERS = ("austin-1", "berlin-1", "tokyo-1")


def quiet(world: IncidentWorld) -> None:
    assert world.told == [], [each.title for each in world.told]
    assert all(intent.path == "overlay" for intent in world.failover.intents.values())


def deaf(world: IncidentWorld, seconds: float) -> None:
    """Disconnect the controller from its broker for `seconds`."""
    world.fleet.on_session(False, world.now, "the broker closed the connection")
    world.mute = set(world.names)
    world.run(seconds)
    world.fleet.on_session(True, world.now, "connected again")
    world.mute = set()


@pytest.mark.parametrize("seconds", [1.0, 5.0, 20.0])
def test_broker_restart_causes_no_incident_or_move(seconds: float) -> None:
    world = IncidentWorld(CITIES, members=MEMBERS)
    deaf(world, seconds)
    world.run(60.0)
    quiet(world)


def test_agents_reconnecting_one_by_one_cause_no_incident() -> None:
    world = IncidentWorld(CITIES, members=MEMBERS)
    deaf(world, 5.0)
    world.mute = set(world.names)
    for name in world.names:
        world.run(2.0)
        world.mute.discard(name)
    world.run(60.0)
    quiet(world)


def test_controller_restart_causes_no_incident_or_move() -> None:
    world = IncidentWorld(CITIES, members=MEMBERS)
    world.restart()
    world.run(60.0)
    quiet(world)


@pytest.mark.parametrize("seconds", [10.0, 3600.0, 86_400.0])
def test_suspended_controller_host_causes_no_incident_or_move(seconds: float) -> None:
    """On some systems the monotonic clock keeps running during suspend, so all reports look old on wake-up."""
    world = IncidentWorld(CITIES, members=MEMBERS)
    world.world.pass_time(seconds)
    world.fleet.on_sleep(seconds, world.now)
    world.run(60.0)
    quiet(world)


@pytest.mark.parametrize("step", [-86_400.0, -30.0, 30.0, 86_400.0 * 365])
def test_wall_clock_jump_affects_neither_incidents_nor_durations(step: float) -> None:
    world = IncidentWorld(CITIES, members=MEMBERS)
    world.incidents.tick(world.now, 1_900_000_000.0 + step)
    world.run(60.0)
    quiet(world)
    world.down = {"tokyo-1"}
    world.run(40.0)
    assert world.the_one().duration_s < 60.0, "durations are of the monotonic clock"


def test_controller_hearing_no_node_reports_only_its_own_problem() -> None:
    world = IncidentWorld(CITIES, members=MEMBERS)
    world.mute = set(world.names)
    world.run(120.0)
    assert world.found == ["controller * blind"]
    assert any("another controller" in doubt for doubt in world.the_one().doubts)
    world.mute = set()
    world.run(120.0)
    assert {each.cause.kind for each in world.told} == {"controller"}


@settings(max_examples=examples(45))
@given(st.lists(st.tuples(st.sampled_from(("deaf", "restart", "sleep", "run")), st.floats(0.5, 25.0)), max_size=5))
def test_controller_side_faults_never_open_node_incidents(story: list[tuple[str, float]]) -> None:
    world = IncidentWorld(CITIES, members=MEMBERS)
    for what, seconds in story:
        if what == "deaf":
            deaf(world, seconds)
        elif what == "restart":
            world.restart()
        elif what == "sleep":
            world.world.pass_time(seconds)
            world.fleet.on_sleep(seconds, world.now)
        world.run(round(seconds * 2) / 2 if what == "run" else 30.0)
    world.run(60.0)
    assert {each.cause.kind for each in world.told} <= {"controller"}
    assert world.open == ()
