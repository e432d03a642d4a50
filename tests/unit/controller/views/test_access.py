"""Tests how the page, `vagusctl status` and the forecast report the access rules on the backup."""

from __future__ import annotations

import pytest

from sim.engine.survival.survival_harness import SurvivalHarness
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.messages import Access


def fleet_with(access):
    """Return a healthy fleet whose node a2 begins to report `access`."""
    fleet = SurvivalHarness().run(60)
    fleet.reports["a2"] = {"access": access}
    return fleet.run()


def view_of(fleet):
    return EngineSnapshot(fleet.engine, fleet.now).full_view()


@pytest.mark.parametrize("state", ["unrestricted", "enforced", "unknown", "of a later release"])
@pytest.mark.slow
def test_nothing_is_shown_while_the_backup_follows_the_rules(state):
    fleet = fleet_with(Access(state=state))
    assert (view_of(fleet).faults, fleet.survival()) == ((), fleet_with(None).survival())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("access", "severity", "expected"),
    [
        (Access(state="not-enforced"), "warning", "`sudo vagus-agent enforce-access`"),
        (Access(state="no-rules"), "warning", "`tailscale status`"),
        (Access(state="no-rules", read_error="no socket"), "warning", "no socket"),
        (Access(state="unknown", read_error="no socket"), "warning", "no socket"),
        (Access(state="failed", kernel_error="Not supported"), "warning", "Not supported"),
        (Access(state="enforced", unknown_rules=2), "warning", "2 access rules"),
        (Access(state="enforced", unmanaged_paths=("lan",)), "info", "path lan"),
        (Access(state="unmanaged", unmanaged_paths=("nebula",)), "info", "path nebula"),
    ],
)
def test_problem_is_one_fault_of_its_node_and_a_note_in_the_forecast(access, severity, expected):
    fleet = fleet_with(access)
    view = view_of(fleet)
    [fault] = view.faults
    assert (fault.kind, fault.nodes, fault.severity, view.severity) == ("machine", ("a2",), severity, severity)
    assert [node.label for node in view.nodes if node.name == "a2"] == [fault.label]
    assert expected in f"{fault.text} {fault.advice}"
    assert any(expected in note for note in fleet.survival().notes)


def test_pairs_of_a_node_without_rules_would_not_survive_a_failure_of_tailscale():
    assert fleet_with(Access(state="enforced")).scenario("overlay").lost_pairs == ()
    scenario = fleet_with(Access(state="no-rules")).scenario("overlay")
    assert sorted(scenario.lost_pairs) == ["a1--a2", "a2--b1", "a2--c1", "a2--vps"]
    assert any("not given a2 any access rules" in risk.text for risk in scenario.risks)
