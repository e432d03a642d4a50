"""Tests the conversion of the state that earlier releases saved. sim/engine/test_health_upgrade.py has that of 0.6."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from sim.engine.health_harness import HealthHarness, on_a
from vagus_controller.core.incidents import migrations
from vagus_controller.core.incidents.occurrences import Occurrences, SavedSeries
from vagus_controller.core.incidents.spikes import spike_key
from vagus_protocol.messages import Units


def converted(*incidents: Any, **notices: Any) -> Any:
    return json.loads(migrations.incident_state(json.dumps({"incidents": incidents, "notices": notices}).encode()))


def test_todays_state_is_left_as_it_is() -> None:
    harness = HealthHarness()
    harness.live(300, on_a(units=Units(failed=("a:b%3A.service",))))
    incidents, faults = harness.outbox.incident_state, harness.open_faults.dump_state(harness.now)
    assert json.loads(incidents)["incidents"]
    assert json.loads(migrations.incident_state(incidents)) == json.loads(incidents)
    assert json.loads(migrations.open_faults(faults)) == json.loads(faults)


@pytest.mark.parametrize("state", [b"\xff", b"[]", b'{"incidents": [1], "machines": 1}'])
def test_corrupt_state_is_left_to_its_reader(state: bytes) -> None:
    assert migrations.incident_state(state) == migrations.open_faults(state) == state


def test_disguised_cause_and_kind_get_their_names_and_a_dead_link_its_rating() -> None:
    kept = {"cause": ["machine", "node", "a/full-disk%3A/mnt", ""]}
    troubles = [["machine", "drift:a", "drifted", "warning", 9, None], ["link", "a--b/x", "down", "critical", 9, None]]
    [incident] = converted({"kept": kept, "troubles": troubles, "severity": "warning"})["incidents"]
    assert incident["kept"]["cause"] == ["machine", "node", "a", "full-disk:/mnt"]
    assert [(each[0], each[1], each[8]) for each in incident["troubles"]] == [
        ("drift", "a", None),
        ("link", "a--b/x", "warning"),
    ]


def test_recent_losses_and_spikes_are_moved_and_ended_faults_are_dropped() -> None:
    state = converted(
        told=[["ops", 1, {}], ["mail", 1, {}]],
        quorum={"ops\nquorum": 5.0, "mail\nquorum": 500.0},
        spikes=[["ops", "a", "backup", 100.0, 60.0]],
        ended=[{"faults": {"link:a--b/x": {"traffic": 4}}}],
    )
    assert [sent for _, _, sent in state["notices"]["told"]] == [{"losses": ["quorum"]}, {}]
    assert state["notices"]["ended"][0]["faults"] == {}
    occurrences = Occurrences()
    occurrences.restore(msgspec.convert(state["occurrences"], list[SavedSeries]), 1000.0)
    [spike] = occurrences.get(spike_key("ops", "a", "backup"), 1000.0).latest
    assert (spike.began, spike.ended) == (840.0, 900.0)


def test_continued_lists_of_faults_and_facts_are_joined() -> None:
    saved = {"machines": [{"problem": [1], "more_facts": [2]}], "more_machines": [{"problem": [3]}]}
    joined = json.loads(migrations.open_faults(json.dumps(saved).encode()))
    assert joined == {"machines": [{"problem": [1, 2]}, {"problem": [3]}]}
