"""Tests how a failing delivery appears in the fleet's headline."""

from __future__ import annotations

from sim.engine.engine_harness import ControllerHarness
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView, HeartbeatView
from vagus_controller.views.delivery import delivery_faults
from vagus_controller.views.snapshot import EngineSnapshot

FAILING = delivery_faults((), HeartbeatView(state="fails", failure="connection refused"))


def head(harness: ControllerHarness) -> FleetView:
    return EngineSnapshot(harness.engine, harness.now, delivery_faults=FAILING).head


def test_healthy_fleet_shows_only_the_failing_delivery() -> None:
    view = head(ControllerHarness())
    assert view.summary == "The heartbeat is failing: connection refused"
    assert (view.severity, view.faults) == (Severity.WARNING, FAILING)


def test_outage_stays_first_and_critical() -> None:
    harness = ControllerHarness()
    harness.cut("overlay", "a--b")
    harness.cut("backup", "a--b")
    harness.run(20)
    view = head(harness)
    assert view.severity is view.faults[0].severity is Severity.CRITICAL
    assert FAILING[0] in view.faults
    assert view.summary.endswith(FAILING[0].text)
