"""Starts from the incidents that release 0.6 had open when it was stopped for an upgrade.

Release 0.6 wrote saved_by_0_6.json, after it had seen `FAULTS` for 15 minutes and the owner had acknowledged node a.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from sim.engine.health_harness import HealthHarness
from vagus_protocol.messages import DegradedRaid, Service, Throttling, Units, Unread

SAVED = json.loads(Path(__file__).with_name("saved_by_0_6.json").read_text())
FAULTS = {
    "a": {
        "units": Units(failed=("old-backup.service",)),
        "degraded_raids": (DegradedRaid(device="/dev/md0", disks=2, working=1),),
        "throttling": Throttling(undervoltage=True),
        "services": (Service(name="web", ok=False),),
    },
    "b": {"unread": (Unread(what="/nas", cause="hangs", since_s=90.0),)},
    "c": {"temperature_c": 85.0},
}
INCIDENT = {each["kept"]["cause"][2]: each["kept"]["id"] for each in SAVED["incidents"]["incidents"]}


def faults(**changes):
    return lambda node, _: FAULTS[node] | changes.get(node, {})


def of_node(sent, node):
    return [each for each in sent if each.cause is not None and each.cause.target == node]


@pytest.fixture
def harness():
    harness = HealthHarness()
    harness.live(10, faults())
    harness.start_from(*(json.dumps(SAVED[part]).encode() for part in ("incidents", "health", "faults")))
    return harness


def test_open_incidents_keep_their_numbers_and_end_with_their_faults(harness):
    sent = harness.live(600, faults())
    # Release 0.6 had taken the check for a consequence of the failed unit, and never notified it.
    [check] = of_node(sent, "a") + of_node(sent, "c")
    assert list(check.faults.values()) == ["failing-check"]
    assert [fault.incident for fault in harness.view.nodes[0].health] == [*[INCIDENT["a"]] * 3, check.incident]
    assert [each.acknowledged_by for each in harness.view.incidents if each.id == INCIDENT["a"]] == ["owner"]
    harness.restart()
    sent = harness.live(300)
    ended = [(each.what, each.incident) for node in "ac" for each in of_node(sent, node)]
    assert sorted(ended) == sorted(("over", each) for each in (INCIDENT["a"], INCIDENT["c"], check.incident))
    assert harness.view.incidents == ()


def test_new_fault_does_not_join_the_old_incident(harness):
    harness.live(60, faults())
    sent = harness.live(150, faults(a={"units": Units(failed=("jellyfin.service", "old-backup.service"))}))
    [began] = of_node(sent, "a")
    assert (began.what, began.incident in INCIDENT.values()) == ("began", False)


def test_heat_is_not_over_if_its_sensor_is_unreadable_after_the_upgrade(harness):
    assert of_node(harness.live(900, faults(c={"temperature_c": None})), "c") == []


def test_fault_that_was_saved_without_its_subject_is_not_called_recovered(harness):
    sent = of_node(harness.live(600, faults()), "b")
    assert [each.title.split()[1] for each in sent] == ["warning:", "closed"]
    assert [fault.subject for fault in harness.view.nodes[1].health] == ["/nas"]
