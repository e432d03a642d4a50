"""Tests what the controller says about a fleet in which a cluster fails over and the other nodes are only monitored."""

from __future__ import annotations

from pathlib import Path

import pytest

from vagus_controller.core.commands import Commands
from vagus_controller.core.survival.forecast import Forecast
from vagus_controller.models.records import DrillRequest, Severity
from vagus_lab.offline.modelled_fleet import ModelledFleet

MONITORED = {"pi-003", "pi-004"}


@pytest.fixture
def fleet(tmp_path: Path) -> ModelledFleet:
    fleet = ModelledFleet(tmp_path, monitor_only=False)
    fleet.grow(3, monitor_only=False)
    fleet.grow(5)
    fleet.run(50)
    return fleet


def test_monitored_node_raises_no_fault_and_counts_as_cut_off_without_tailscale(fleet: ModelledFleet) -> None:
    view = fleet.view()
    assert (view.severity, view.monitor_only) == (Severity.OK, False)
    assert {node.name for node in view.nodes if node.monitored} == MONITORED
    [outage] = [each for each in Forecast(fleet.engine, fleet.now).view().scenarios if each.kind == "path"]
    assert (outage.answer, outage.severity) == ("partly", Severity.INFO)
    assert set(outage.lost_pairs) == {"--".join(pair.nodes) for pair in view.pairs if MONITORED & set(pair.nodes)}
    assert {risk.severity for risk in outage.risks} == {Severity.INFO}


def test_dead_monitored_node_does_not_keep_the_cluster_from_a_drill(fleet: ModelledFleet) -> None:
    fleet.agents["pi-004"].has_power = False
    fleet.run(120)
    drill = Commands(fleet.engine).drill(DrillRequest(scope="fleet"), fleet.now, who="ann")
    assert len(drill.pairs) == 3


def test_cluster_alone_moves_when_tailscale_fails_everywhere(fleet: ModelledFleet) -> None:
    for agent in fleet.agents.values():
        agent.has_overlay = False
    # Modelled agents never verify a move, so the controller soon takes it back.
    moved = set()
    for _ in range(20):
        fleet.run(1)
        moved |= {pair for pair, intent in fleet.engine.failover.intents.items() if intent.path == "backup"}
    assert moved == {pair for pair in fleet.engine.fleet.pairs() if MONITORED.isdisjoint(pair)}


@pytest.mark.parametrize("size", [12, 40])
def test_cluster_still_moves_and_alerts_after_all_monitored_nodes_lose_power(fleet: ModelledFleet, size: int) -> None:
    cluster = set(fleet.agents) - MONITORED
    fleet.grow(size)
    fleet.run(60)
    for name in fleet.agents.keys() - cluster:
        fleet.agents[name].has_power = False
    fleet.run(240 if size <= 20 else 360)
    assert fleet.engine.observer.state == "connected"
    assert "critical" in {notification.severity for _, notification in fleet.delivered}

    fleet.delivered.clear()
    fleet.delivers_assignments = True
    fleet.agents["pi-001"].has_overlay = False
    fleet.run(120)
    moved = {pair for pair, intent in fleet.engine.failover.intents.items() if intent.path == "backup"}
    assert moved == {("pi-001", "pi-002"), ("hub", "pi-001")}
    assert [(each.cause.kind, each.cause.target) for _, each in fleet.delivered] == [("link", "pi-001")]


@pytest.mark.parametrize(("site", "state"), [("site-00", "connected"), ("elsewhere", "blind")])
def test_controller_suspects_its_own_line_if_the_cluster_falls_silent_in_several_homes(
    fleet: ModelledFleet, site: str, state: str
) -> None:
    fleet.join("far", site, monitor_only=False)
    fleet.run(50)
    for name in fleet.agents.keys() - {"hub"}:
        fleet.agents[name].has_power = False
    fleet.run(120)
    assert fleet.engine.observer.state == state


def test_outage_is_notified_although_moves_that_never_finish_keep_interrupting_it(fleet: ModelledFleet) -> None:
    for name in MONITORED:
        fleet.agents[name].has_power = False
    fleet.run(240)
    fleet.delivered.clear()
    fleet.agents["pi-001"].has_overlay = False
    fleet.run(600)
    first, *later = (each for _, each in fleet.delivered)
    assert (first.what, first.cause.target, first.severity) == ("began", "pi-001", Severity.CRITICAL)
    assert len(later) <= 1
