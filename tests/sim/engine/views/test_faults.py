"""Tests the controller's headline, advice and outage figures on simulated fleets."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from browser import scenes
from browser.reference_fleet import REFERENCE, THREE, SimulatedFleet
from browser.scenes import run_scene
from sim.engine.survival.survival_harness import SurvivalHarness
from vagus_controller.core.incidents.entries import with_ids
from vagus_controller.history.availability import SLOT_S, Availability, AvailabilitySample, as_samples, as_totals
from vagus_controller.models.records import Severity
from vagus_controller.views.faults import find_faults

AT = 1_800_000_000.0


def availability_total(fleet: SimulatedFleet):
    return fleet.availability.view("24h", fleet.at).total


def test_dead_overlay_of_one_node_is_shown_as_a_single_fault_with_advice() -> None:
    fleet = run_scene(scenes.node_cut)
    view = fleet.view()
    assert view.summary == "Tailscale on tokyo-1 is down; 17 pairs moved to the backup. etcd kept its leader"
    [fault], [incident] = view.faults, view.incidents
    assert (fault.severity, fault.nodes, fault.label, fault.incident) == (
        Severity.WARNING,
        ("tokyo-1",),
        "On backup",
        incident.id,
    )
    assert fault.advice.startswith("This is not urgent. On tokyo-1, run `tailscale status`")
    assert fault.since_s == pytest.approx(41, abs=1)
    totals = availability_total(fleet)
    assert totals.overlay_down_s == pytest.approx(41, abs=1)
    assert 0.1 < totals.traffic_down_s < 1
    assert (totals.pairs_moved, totals.nodes_down_s) == (17, 0)


@pytest.mark.parametrize(
    ("backup", "label"), [({"blocked_ports": (8000,)}, "Partly cut off"), ({"state": "down"}, "Cut off")]
)
def test_pair_without_tailscale_is_only_partly_cut_off_by_a_blocked_port(backup: dict, label: str) -> None:
    harness = SurvivalHarness()
    harness.links["a1--a2", "backup"] = backup
    harness.run()
    harness.cut("overlay", "a1--a2")
    harness.run()
    [fault] = find_faults(harness.engine, harness.now)
    assert (fault.severity, fault.label) == (Severity.CRITICAL, label)


def test_fault_keeps_its_id_when_its_wording_changes() -> None:
    fleet = run_scene(scenes.node_cut)
    [fault] = fleet.view().faults
    first, second = with_ids([replace(fault, title="Tailscale on the router is down"), fault])
    assert first.id == fault.id == "link:node:tokyo-1:overlay:1"
    assert second.id != first.id


def test_site_power_loss_is_one_fault_and_not_an_overlay_outage() -> None:
    fleet = run_scene(scenes.site_offline)
    [fault] = fleet.view().faults
    assert all(part in fault.text for part in ("Site tokyo is unreachable (4 nodes)", "etcd quorum is at risk"))
    assert (fault.severity, fault.scope, fault.nodes) == (Severity.CRITICAL, "site", REFERENCE["tokyo"])
    assert "Do not restart the etcd members that are still running" in fault.advice
    totals = availability_total(fleet)
    assert (totals.overlay_down_s, totals.traffic_down_s) == (0, 0)
    assert 30 < totals.nodes_down_s <= 40


def test_lost_quorum_names_and_marks_the_member_that_is_stopped() -> None:
    view = run_scene(scenes.quorum_lost).view()
    [fault] = view.faults
    assert (fault.severity, fault.targets) == (Severity.CRITICAL, ("tokyo",))
    assert all(part in fault.text for part in ("etcd has lost quorum", "etcd is not running on berlin-1"))
    assert fault.advice.startswith("Start etcd on berlin-1 (with k3s, start the k3s service).")
    labels = {node.name: node.label for node in view.nodes}
    assert (labels["berlin-1"], labels["tokyo-1"]) == ("etcd down", "Unreachable")


def test_snapshot_includes_the_severities_of_quorum_and_failover() -> None:
    view = run_scene(scenes.quorum_lost).view()
    assert (view.quorum.severity, view.failover_severity) == (Severity.CRITICAL, Severity.OK)
    assert Severity.CRITICAL in {member.severity for member in view.quorum.members}


def test_unrelated_faults_are_listed_separately() -> None:
    faults = run_scene(scenes.bad_day).view().faults
    assert [(fault.kind, fault.targets, fault.pairs) for fault in faults] == [
        ("liveness", ("vps",), 48),
        ("link", ("austin-2",), 16),
        ("link", ("berlin-2--berlin-3",), 1),
        ("load", ("berlin-4",), 0),
    ]
    assert faults[0].text.endswith("48 other pairs lost a relayed path. etcd kept its leader")
    assert all(part in faults[1].text for part in ("4 pairs are cut off", "12 pairs moved to the backup"))
    assert faults[1].label == "Partly cut off"


def test_overlay_outage_during_a_pause_is_reported_until_it_recovers() -> None:
    fleet = SimulatedFleet(THREE)
    assert fleet.view().faults == ()
    fleet.controller.command("pause", "fleet")
    fleet.cut_everywhere("overlay")
    # The reads must fail for longer than an election takes.
    fleet.run(8)
    cut, pause = fleet.view().faults
    assert all(part in cut.text for part in ("Tailscale is down across the fleet", "etcd has lost quorum"))
    assert (cut.severity, pause.kind) == (Severity.CRITICAL, "pause")
    assert "paused" in cut.advice
    fleet.run(30)
    assert fleet.view().summary.endswith("3 pairs moved to the backup. etcd elected a new leader")
    assert availability_total(fleet).traffic_down_s == pytest.approx(8, abs=1)
    fleet.restore_everywhere("overlay")
    fleet.run(10)
    assert [(fault.kind, fault.severity) for fault in fleet.view().faults] == [("move", Severity.INFO)]
    assert fleet.view().summary.endswith("is on the backup; Tailscale is working now")
    fleet.run(120)
    assert fleet.view().severity is Severity.OK
    assert availability_total(fleet).overlay_down_s == pytest.approx(38, abs=2)


def test_summary_says_that_the_overlay_works_again_even_if_it_is_relayed() -> None:
    fleet = SimulatedFleet({"lima": ("lima-1",), "tokyo": ("tokyo-1",), "cloud": ("vps",)})
    for cut in (True, False):
        fleet.set_path("overlay", ["tokyo-1"], cut=cut)
        fleet.run(20)
    assert "relayed" in {pair.paths[0].transport for pair in fleet.view().pairs if "tokyo-1" in pair.nodes}
    assert fleet.view().summary == "The traffic of tokyo-1 is on the backup; Tailscale is working now"


def test_summary_does_not_claim_right_after_a_failover_that_etcd_kept_its_leader() -> None:
    fleet = SimulatedFleet(THREE)
    fleet.cut("austin-1", "berlin-1", "overlay")
    fleet.run(3)
    assert fleet.view().summary == "Tailscale between austin-1 and berlin-1 is down; 1 pair moved to the backup"


@pytest.mark.parametrize(
    ("paths", "mode", "severity", "advice", "lost"),
    [
        (("backup",), "auto", Severity.WARNING, "On austin-1, run `sudo vagus-agent doctor`.", False),
        (("overlay", "backup"), "auto", Severity.CRITICAL, "On austin-1, run `sudo vagus-agent doctor`.", True),
        (("overlay",), "recommend", Severity.CRITICAL, "run `sudo vagusctl approve austin-1--lima-1`", True),
    ],
)
def test_severity_and_advice_for_an_outage_of_one_pair_depend_on_whether_it_can_fail_over(
    paths, mode, severity, advice, lost
) -> None:
    fleet = SimulatedFleet({**THREE, "lima": ("lima-1",)}, mode=mode)
    for path in paths:
        fleet.cut("austin-1", "lima-1", path)
    fleet.run(15)
    [fault] = fleet.view().faults
    assert (fault.severity, fault.targets) == (severity, ("austin-1--lima-1",))
    assert advice in fault.advice
    assert ("1 move needs approval" in fault.text) is (mode == "recommend")
    assert availability_total(fleet).traffic_down_s == pytest.approx(15 * lost, abs=1)


def test_availability_totals_do_not_change_while_the_broker_is_down() -> None:
    fleet = SimulatedFleet(THREE)
    fleet.broker_stops()
    fleet.run(5)
    before = availability_total(fleet)
    fleet.cut_everywhere("overlay")
    fleet.run(20)
    assert [fault.kind for fault in fleet.view().faults] == ["controller"]
    assert fleet.view().summary.startswith("The controller lost its MQTT broker. Not connected")
    # The start of the 24-hour window moves every half hour.
    assert replace(availability_total(fleet), at=before.at) == before


def test_availability_history_keeps_30_days_across_restart() -> None:
    before, after = Availability(), Availability()
    for slot in range(-40 * 48, 1):
        before.add(AT + (slot + 1) * SLOT_S, AvailabilitySample(SLOT_S, 2.0, 0.25, 0.0, 1))
    after.fleet.restore(as_totals(as_samples(before.fleet.dump())), {})
    day, month = after.view("24h", AT), after.view("30d", AT)
    assert (day.total.overlay_down_s, day.total.traffic_down_s, day.slots[-1].at) == (96, 12, AT)
    assert (month.total.observed_s, month.total.pairs_moved) == (30 * 86400, 30 * 48)
    assert after.view("30d", AT - 32 * 86400).total.observed_s == 0
