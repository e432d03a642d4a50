"""Tests how the fleet's view shows a recurring fault between its occurrences."""

from __future__ import annotations

from sim.engine.health_harness import HealthHarness, disk, on_a
from vagus_controller.models.records import Severity


def test_fault_stays_in_the_headline_and_is_called_absent_only_while_its_node_reports() -> None:
    harness = HealthHarness(step_s=60.0)
    for _ in range(3):
        harness.live(180, on_a(disks=disk(1.0)))
        harness.live(900)
    view = harness.view
    assert (view.severity, view.nodes[0].severity) == (Severity.WARNING, Severity.OK)
    assert [len(node.dormant_faults) for node in view.nodes] == [1, 0, 0]
    assert "not happening now" in view.summary

    harness.live(600, lambda node, _: None if node == "a" else {})
    [fault] = (each for each in harness.view.faults if each.dormant)
    assert fault.text == fault.title
