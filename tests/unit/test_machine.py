"""Tests that unwritable disks, undervoltage and overheating appear in the headline at once and become incidents."""

from __future__ import annotations

import pytest

from unit.brain_world import NODES, Floor
from vagus_controller.core.detect.machine.detector import own_disk
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import Snapshot, summary
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import IncidentWorld, coded
from vagus_protocol.messages import Throttling, Unwritten

THREE = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
HOT = Throttling(frequency_capped=True, throttled=True)
DIM = Throttling(undervoltage=True)
READ_ONLY = Unwritten(what="/var/lib/vagus-agent/state.json", cause="EROFS", since_s=3.0)


class Warm(Floor):
    """A three-node fleet in which node `a` reports the throttling flags in `flags`."""

    flags: Throttling | None = None

    def report(self, *nodes: str) -> None:
        for node in nodes or NODES:
            self.seq += 1
            flags = self.flags if node == "a" else None
            system = build.system(temperature_c=86.3 if flags == HOT else 55.0, throttling=flags)
            told = build.report(node, self.seq, links=self.links(node), event_seq=self.seq, system=system)
            self.say(node, "report", told)


@pytest.mark.parametrize(
    ("flags", "severity", "words"),
    [(HOT, Severity.INFO, "Thermal throttling on a"), (DIM, Severity.WARNING, "Undervoltage on a")],
)
def test_headline_shows_current_throttling_and_undervoltage(flags: Throttling, severity: Severity, words: str) -> None:
    floor = Warm()
    assert summary(floor.brain, floor.now)[1] is Severity.OK
    floor.flags = flags
    floor.run(20)
    view = Snapshot(floor.brain, floor.now).whole()
    assert (view.summary, view.severity) == (words, severity)
    [machine] = [node.machine for node in view.nodes if node.name == "a"]
    assert machine is not None
    assert machine.severity is severity
    floor.flags = Throttling(throttled_since_boot=True, undervoltage_since_boot=True)
    floor.run(120)
    assert Snapshot(floor.brain, floor.now).whole().nodes[0].machine is None
    assert summary(floor.brain, floor.now)[1] is Severity.OK


def test_two_second_voltage_dip_is_not_reported() -> None:
    floor = Warm()
    floor.flags = DIM
    floor.run(2)
    floor.flags = Throttling()
    floor.run(2)
    assert summary(floor.brain, floor.now)[1] is Severity.OK


def test_repeated_voltage_dips_are_one_finding() -> None:
    floor = Warm()
    for _ in range(6):
        floor.flags = DIM
        floor.run(2)
        floor.flags = Throttling()
        floor.run(20)
    [machine] = [node.machine for node in Snapshot(floor.brain, floor.now).whole().nodes if node.name == "a"]
    assert machine is not None
    assert (machine.state, machine.since_s > 60) == ("undervoltage", True)


def test_throttling_caused_by_undervoltage_is_not_reported_as_heat() -> None:
    """In this case the Pi's firmware reports the throttling flags 0x50005."""
    world = IncidentWorld(THREE)
    world.throttling["a"] = Throttling(undervoltage=True, throttled=True)
    world.run(400)
    assert coded(world.the_one()) == "machine a undervoltage"
    assert "heat" not in world.the_one().troubles[0].reason


def test_unwritable_disk_is_an_incident_until_writes_succeed() -> None:
    world = IncidentWorld(THREE)
    world.unwritten["a"] = READ_ONLY
    world.run(20)
    found = world.the_one()
    assert (coded(found), found.severity) == ("machine a unwritable-disk", Severity.WARNING)
    assert "/var/lib/vagus-agent/state.json cannot be written: its file system is read-only" in found.why
    assert "must be replaced" in found.troubles[0].reason
    world.restart()
    world.run(20)
    assert world.found == ["machine a unwritable-disk"]
    world.unwritten.clear()
    world.run(40)
    assert world.open == ()
    assert world.told[-1].state == "over"


def test_machine_incident_ends_when_its_agent_stops() -> None:
    world = IncidentWorld(THREE)
    world.unwritten["a"] = READ_ONLY
    world.run(20)
    world.stop("a")
    world.machines.on_presence(world.fleet.nodes["a"], world.now)
    world.run(40)
    assert "machine a unwritable-disk" not in world.found


def test_lasting_thermal_throttling_is_an_incident_that_survives_restart() -> None:
    world = IncidentWorld(THREE)
    world.throttling["a"] = HOT
    world.run(200)
    assert world.open == ()
    world.run(120)
    assert coded(world.the_one()) == "machine a thermal-throttling"
    assert "(86 °C)" in world.the_one().why
    world.restart()
    world.run(400)
    assert world.the_one().reopened == 0
    world.throttling.clear()
    world.run(400)
    assert world.open == ()


@pytest.mark.parametrize(
    ("wifi", "held", "node", "words"),
    [
        ({"a"}, {("a", "b"): (8, 8)}, "a", "packets to b are delayed by up to 2.0 s on all paths"),
        (
            {"b"},
            {("a", "b"): (8, 1)},
            "b",
            " Wi-Fi is the likely cause; use a cable, or try iw dev wlan0 set power_save off",
        ),
        ({"a"}, {("a", "b"): (8, 8), ("a", "c"): (1, 5)}, "a", "packets to b, c are delayed by"),
        (set(), {("a", "b"): (8, 8), ("a", "c"): (8, 8)}, "a", "or for an upload that saturates the uplink"),
        ({"a", "b", "c"}, {("a", "b"): (8, 8), ("b", "c"): (8, 8)}, "b", "packets to a, c are delayed by"),
    ],
)
def test_network_stalls_are_attributed_to_a_single_node(
    wifi: set[str], held: dict[tuple[str, str], tuple[int, int]], node: str, words: str
) -> None:
    world = IncidentWorld(THREE)
    world.wifi, world.held = wifi, held
    world.run(100)
    found = [verdict for verdict in world.machines.verdicts.values() if verdict.state != "well"]
    assert [(verdict.subject, verdict.severity) for verdict in found] == [(node, Severity.INFO)]
    assert words in found[0].reason
    assert world.told == []
    world.run(240)
    assert world.the_one().title == f"network stalls on {node}"
    world.held = {}
    world.run(400)
    assert world.open == ()


def test_occasional_network_stalls_are_not_reported() -> None:
    world = IncidentWorld(THREE)
    world.held = {("a", "b"): (3, 3)}
    world.run(400)
    assert all(verdict.state == "well" for verdict in world.machines.verdicts.values())


def test_throttling_during_load_spike_joins_the_spike_incident() -> None:
    world = IncidentWorld(THREE)
    world.busy = {"a"}
    world.run(60)
    world.throttling["a"] = HOT
    world.run(300)
    assert {each.kind for each in world.the_one().troubles} == {"load", "machine"}


def test_full_controller_disk_opens_incident_naming_the_controller() -> None:
    world = IncidentWorld(THREE)
    problem = "sqlite:////var/lib/vagus.db: history is kept in memory only: database or disk is full; make room"
    verdict = own_disk(None, "brain", [problem], world.now)
    world.incidents.verdicts([verdict])
    world.run(20)
    assert world.the_one().title == "controller brain cannot save its history"
    assert world.the_one().troubles[0].reason == problem
    assert world.the_one().why.startswith("controller brain since ")
    world.incidents.verdicts([own_disk(verdict, "brain", [], world.now)])
    world.run(40)
    assert world.open == ()
