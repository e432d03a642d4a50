"""Tests that problems of the controller itself cause no node incidents and no moves."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from support.seed_share import examples
from vagus_lab.offline.incidents import IncidentHarness

pytestmark = pytest.mark.slow

CITIES = {"austin": ("austin-1", "austin-2"), "tokyo": ("tokyo-1",), "berlin": ("berlin-1",)}
MEMBERS = ("austin-1", "berlin-1", "tokyo-1")


def assert_no_incident_or_move(harness: IncidentHarness) -> None:
    assert harness.published == [], [incident.title for incident in harness.published]
    assert all(intent.path == "overlay" for intent in harness.failover.intents.values())


def disconnect_broker(harness: IncidentHarness, seconds: float) -> None:
    """Disconnect the controller from its broker for `seconds`."""
    harness.fleet.on_session(False, harness.now, "the broker closed the connection")
    harness.mute = set(harness.names)
    harness.run(seconds)
    harness.fleet.on_session(True, harness.now, "connected again")
    harness.mute = set()


@pytest.mark.parametrize("seconds", [1.0, 5.0, 20.0])
def test_broker_restart_causes_no_incident_or_move(seconds: float) -> None:
    harness = IncidentHarness(CITIES, members=MEMBERS)
    disconnect_broker(harness, seconds)
    harness.run(60.0)
    assert_no_incident_or_move(harness)


def test_agents_reconnecting_one_by_one_cause_no_incident() -> None:
    harness = IncidentHarness(CITIES, members=MEMBERS)
    disconnect_broker(harness, 5.0)
    harness.mute = set(harness.names)
    for name in harness.names:
        harness.run(2.0)
        harness.mute.discard(name)
    harness.run(60.0)
    assert_no_incident_or_move(harness)


def test_controller_restart_causes_no_incident_or_move() -> None:
    harness = IncidentHarness(CITIES, members=MEMBERS)
    harness.restart()
    harness.run(60.0)
    assert_no_incident_or_move(harness)


@pytest.mark.parametrize("seconds", [10.0, 3600.0, 86_400.0])
def test_suspended_controller_host_causes_no_incident_or_move(seconds: float) -> None:
    """On some systems the monotonic clock keeps running during suspend, so all reports look old on wake-up."""
    harness = IncidentHarness(CITIES, members=MEMBERS)
    harness.fleet_harness.advance(seconds)
    harness.fleet.on_sleep(seconds, harness.now)
    harness.run(60.0)
    assert_no_incident_or_move(harness)


@pytest.mark.parametrize("step", [-86_400.0, -30.0, 30.0, 86_400.0 * 365])
def test_wall_clock_jump_affects_neither_incidents_nor_durations(step: float) -> None:
    harness = IncidentHarness(CITIES, members=MEMBERS)
    harness.incidents.tick(harness.now, 1_900_000_000.0 + step)
    harness.run(60.0)
    assert_no_incident_or_move(harness)
    harness.down = {"tokyo-1"}
    harness.run(40.0)
    assert harness.only_incident().duration_s < 60.0, "durations are of the monotonic clock"


def test_controller_hearing_no_node_reports_only_its_own_problem() -> None:
    harness = IncidentHarness(CITIES, members=MEMBERS)
    harness.mute = set(harness.names)
    harness.run(120.0)
    assert harness.open_codes == ["controller * blind"]
    assert "either they are down or they cannot connect to the MQTT broker" in harness.only_incident().why
    harness.mute = set()
    harness.run(120.0)
    assert {incident.cause.kind for incident in harness.published} == {"controller"}


@settings(max_examples=examples(45))
@given(st.lists(st.tuples(st.sampled_from(("deaf", "restart", "sleep", "run")), st.floats(0.5, 25.0)), max_size=5))
def test_faults_of_the_controller_never_open_an_incident_about_a_node(steps: list[tuple[str, float]]) -> None:
    harness = IncidentHarness(CITIES, members=MEMBERS)
    for action, seconds in steps:
        if action == "deaf":
            disconnect_broker(harness, seconds)
        elif action == "restart":
            harness.restart()
        elif action == "sleep":
            harness.fleet_harness.advance(seconds)
            harness.fleet.on_sleep(seconds, harness.now)
        harness.run(round(seconds * 2) / 2 if action == "run" else 30.0)
    harness.run(60.0)
    assert {incident.cause.kind for incident in harness.published} <= {"controller"}
    assert harness.open == ()
