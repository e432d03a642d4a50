"""Tests that unwritable disks, undervoltage and overheating show in the fleet's summary and become incidents."""

from __future__ import annotations

import pytest

from sim.engine.engine_harness import NODES, ControllerHarness
from vagus_controller.core.detect.store.detector import store_verdict
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import EngineSnapshot, summary
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import IncidentHarness, incident_code
from vagus_protocol.messages import Throttling, Unwritten

THREE_NODES = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
HOT = Throttling(frequency_capped=True, throttled=True)
UNDERVOLTAGE = Throttling(undervoltage=True)
READ_ONLY = Unwritten(what="/var/lib/vagus-agent/state.json", cause="EROFS", since_s=3.0)


class ThrottlingHarness(ControllerHarness):
    """A three-node fleet in which node `a` reports the throttling flags in `flags`."""

    flags: Throttling | None = None

    def report(self, *nodes: str) -> None:
        for node in nodes or NODES:
            self.seq += 1
            flags = self.flags if node == "a" else None
            system = build.system(temperature_c=86.3 if flags == HOT else 55.0, throttling=flags)
            report = build.report(node, self.seq, links=self.links(node), event_seq=self.seq, system=system)
            self.receive(node, "report", report)


@pytest.mark.parametrize(
    ("flags", "severity", "expected"),
    [(HOT, Severity.INFO, "Heat slows down the CPU on a"), (UNDERVOLTAGE, Severity.WARNING, "Under-voltage on a")],
)
def test_fleet_summary_shows_current_throttling_and_undervoltage(
    flags: Throttling, severity: Severity, expected: str
) -> None:
    harness = ThrottlingHarness()
    assert summary(harness.engine, harness.now)[1] is Severity.OK
    harness.flags = flags
    harness.run(20)
    view = EngineSnapshot(harness.engine, harness.now).full_view()
    assert (view.summary, view.severity) == (expected, severity)
    [machine] = [node.machine for node in view.nodes if node.name == "a"]
    assert machine is not None
    assert machine.severity is severity
    harness.flags = Throttling(throttled_since_boot=True, undervoltage_since_boot=True)
    harness.run(120)
    assert EngineSnapshot(harness.engine, harness.now).full_view().nodes[0].machine is None
    assert summary(harness.engine, harness.now)[1] is Severity.OK


def test_two_second_voltage_dip_is_not_reported() -> None:
    harness = ThrottlingHarness()
    harness.flags = UNDERVOLTAGE
    harness.run(2)
    harness.flags = Throttling()
    harness.run(2)
    assert summary(harness.engine, harness.now)[1] is Severity.OK


def test_repeated_voltage_dips_are_reported_as_one_problem() -> None:
    harness = ThrottlingHarness()
    for _ in range(6):
        harness.flags = UNDERVOLTAGE
        harness.run(2)
        harness.flags = Throttling()
        harness.run(20)
    [machine] = [
        node.machine for node in EngineSnapshot(harness.engine, harness.now).full_view().nodes if node.name == "a"
    ]
    assert machine is not None
    assert (machine.state, machine.since_s > 60) == ("undervoltage", True)


def test_throttling_caused_by_undervoltage_is_not_reported_as_heat() -> None:
    """On low voltage, the Pi's firmware sets both the undervoltage flag and the throttled flag (0x50005)."""
    harness = IncidentHarness(THREE_NODES)
    harness.throttling["a"] = Throttling(undervoltage=True, throttled=True)
    harness.run(400)
    assert incident_code(harness.only_incident()) == "machine a undervoltage"
    assert [verdict.state for verdict in harness.machines.verdicts("a")] == ["undervoltage"]


def test_unwritable_disk_is_an_incident_until_writes_succeed() -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.unwritten["a"] = READ_ONLY
    harness.run(20)
    incident = harness.only_incident()
    assert (incident_code(incident), incident.severity) == ("machine a unwritable-disk", Severity.WARNING)
    assert "/var/lib/vagus-agent/state.json cannot be written, because its file system is read-only" in incident.why
    assert "must be replaced" in incident.troubles[0].reason
    harness.restart()
    harness.run(20)
    assert harness.open_codes == ["machine a unwritable-disk"]
    harness.unwritten.clear()
    harness.run(40)
    assert harness.open == ()
    assert harness.published[-1].state == "over"


def test_incident_about_an_unwritable_disk_stays_open_when_the_agent_on_that_node_stops() -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.unwritten["a"] = READ_ONLY
    harness.run(20)
    harness.stop("a")
    harness.machines.on_presence(harness.fleet.nodes["a"], harness.now)
    harness.run(40)
    assert "machine a unwritable-disk" in harness.open_codes


def test_incident_about_overheating_survives_a_controller_restart() -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.throttling["a"] = HOT
    harness.run(200)
    assert harness.open == ()
    harness.run(120)
    assert incident_code(harness.only_incident()) == "machine a thermal-throttling"
    assert "86 °C" in harness.only_incident().why
    harness.restart()
    harness.run(400)
    assert harness.only_incident().reopened == 0
    harness.throttling.clear()
    harness.run(400)
    assert harness.open == ()


@pytest.mark.parametrize(
    ("wifi", "stall_counts", "node", "expected"),
    [
        ({"a"}, {("a", "b"): (8, 8)}, "a", "Packets to b are delayed by up to 2.0 s on all paths"),
        (
            {"b"},
            {("a", "b"): (8, 1)},
            "b",
            "Wi-Fi is the likely cause, so use a cable, or try `sudo iw dev wlan0 set power_save off`",
        ),
        ({"a"}, {("a", "b"): (8, 8), ("a", "c"): (1, 5)}, "a", "Packets to b, c are delayed by"),
        (set(), {("a", "b"): (8, 8), ("a", "c"): (8, 8)}, "a", "or for an upload that saturates the uplink"),
        ({"a", "b", "c"}, {("a", "b"): (8, 8), ("b", "c"): (8, 8)}, "b", "Packets to a, c are delayed by"),
    ],
)
def test_network_stalls_are_attributed_to_a_single_node(
    wifi: set[str], stall_counts: dict[tuple[str, str], tuple[int, int]], node: str, expected: str
) -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.wifi, harness.stall_counts = wifi, stall_counts
    harness.run(100)
    verdicts = [verdict for name in NODES for verdict in harness.machines.verdicts(name)]
    assert [(verdict.subject, verdict.severity) for verdict in verdicts] == [(node, Severity.INFO)]
    assert expected in verdicts[0].reason
    assert harness.published == []
    harness.run(240)
    assert incident_code(harness.only_incident()) == f"machine {node} network-stalls"
    harness.stall_counts = {}
    harness.run(400)
    assert harness.open == ()


def test_occasional_network_stalls_are_not_reported() -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.stall_counts = {("a", "b"): (3, 3)}
    harness.run(400)
    assert not any(map(harness.machines.verdicts, NODES))


def test_throttling_during_a_load_spike_is_part_of_the_same_incident() -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.busy = {"a"}
    harness.run(60)
    harness.throttling["a"] = HOT
    harness.run(300)
    assert {trouble.kind for trouble in harness.only_incident().troubles} == {"load", "machine"}


def test_full_disk_on_the_controller_opens_an_incident_that_names_the_controller() -> None:
    harness = IncidentHarness(THREE_NODES)
    problem = "sqlite:////var/lib/vagus.db: history is kept in memory only: database or disk is full; make room"
    verdict = store_verdict(None, "brain", [problem], harness.now)
    harness.feed(verdict)
    harness.run(20)
    assert harness.only_incident().title == "controller brain cannot save its history"
    assert harness.only_incident().troubles[0].reason == problem
    assert harness.only_incident().why.startswith("Controller brain cannot save its history. ")
    harness.feed(store_verdict(verdict, "brain", [], harness.now))
    harness.run(40)
    assert harness.open == ()
