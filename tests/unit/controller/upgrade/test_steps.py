"""Tests which steps an upgrade leaves, when they vanish, and how long a dismissal lasts."""

from __future__ import annotations

from typing import Any

import pytest

from sim.engine.upgrade.checklist_harness import NEW, OLD, UNDECIDED, ChecklistHarness
from vagus_controller.models.records import Refused
from vagus_controller.upgrade.steps import RemainingStep, StepFleet, StepNode, remaining_steps
from vagus_controller.upgrade.steps_text import describe
from vagus_lab.offline import messages as build
from vagus_protocol.upgrade_steps import UpgradeStepCode

FIREWALL = {"steps": ("repair-firewall",)}


def codes(*nodes: StepNode, version: str = NEW, first: str = "", **fleet: bool) -> list[str]:
    return [step.code for step in remaining_steps(StepFleet(version, first, nodes, **fleet))]


def node(version: str = NEW, **report: Any) -> StepNode:
    return StepNode("a", version, build.report("a", **report))


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        (node(), []),
        (node(OLD), ["upgrade-nodes"]),
        (node("0.10.0+g1a2b3c4"), ["upgrade-nodes"]),
        (node("0.11.0"), []),
        (StepNode("a", ""), []),
        (node(**UNDECIDED), ["watch-containers"]),
        (node(**FIREWALL), ["repair-firewall"]),
        (node(OLD, steps=("allow-restarts",)), ["upgrade-nodes"]),
        (node(steps=("of-a-later-release",)), []),
    ],
)
def test_steps_follow_from_a_nodes_release_and_report(reported: StepNode, expected: list[str]) -> None:
    assert codes(reported) == expected


def test_nodes_need_a_copy_of_the_release_if_the_controller_offers_none() -> None:
    assert codes(node(OLD), offers_release=False) == ["reinstall-nodes"]


def test_fleet_that_started_with_this_release_is_not_asked_about_choices_of_its_setup() -> None:
    reported = node(**FIREWALL)
    assert codes(reported, first=NEW) == []
    assert codes(reported, first=NEW, version="0.11.0") == ["repair-firewall", "upgrade-nodes"]


@pytest.mark.parametrize("code", UpgradeStepCode)
def test_step_for_500_nodes_is_one_line_with_a_count_and_a_command(code: UpgradeStepCode) -> None:
    names = tuple(f"kiosk-{number}" for number in range(500))
    view = describe(RemainingStep(code, names), NEW, names)
    assert "500 nodes" in view.text
    assert "kiosk" not in view.text
    assert view.command.startswith("sudo ")


def test_ansible_is_mentioned_only_for_nodes_without_a_join_line() -> None:
    step = RemainingStep(UpgradeStepCode.WATCH_CONTAINERS, ("a", "b"))
    assert describe(step, NEW, {"a", "b"}).alternative == ""
    assert "vagus_watch_containers" in describe(step, NEW, {"a"}).alternative


def test_steps_appear_and_vanish_as_the_nodes_are_upgraded() -> None:
    fleet = ChecklistHarness()
    assert fleet.steps() == {"reinstall-nodes": ("a", "b", "c")}
    fleet.run_node("a", NEW, **UNDECIDED)
    assert fleet.steps() == {"reinstall-nodes": ("b", "c"), "watch-containers": ("a",)}
    for name in "abc":
        fleet.run_node(name, NEW)
    assert fleet.steps() == {}


def test_new_fleet_has_no_steps_even_after_a_restart() -> None:
    fleet = ChecklistHarness()
    for name in "abc":
        fleet.run_node(name, NEW, **UNDECIDED)
    for first_start in (True, False):
        fleet.start(NEW, first_start=first_start)
        assert fleet.steps() == {}


def test_dismissal_survives_a_restart_but_not_the_next_upgrade() -> None:
    fleet = ChecklistHarness()
    fleet.checklist.dismiss("all")
    fleet.start(NEW)
    fleet.run_node("a", NEW, **UNDECIDED)
    assert list(fleet.steps()) == ["watch-containers"], "a step that appears later was not dismissed"
    fleet.checklist.dismiss("watch-containers")
    assert fleet.steps() == {}
    fleet.start("0.11.0")
    assert list(fleet.steps()) == ["reinstall-nodes", "watch-containers"]


def test_stored_dismissals_load_beside_one_of_an_unknown_step() -> None:
    fleet = ChecklistHarness()
    fleet.saved = b'{"dismissed":{"few-peers":"0.9.0","reinstall-nodes":"0.10.0"},"first_version":""}'
    fleet.start(NEW)
    assert fleet.steps() == {}


def test_unknown_step_is_refused_and_corrupt_state_hides_nothing() -> None:
    fleet = ChecklistHarness()
    with pytest.raises(Refused, match="watch-containers"):
        fleet.checklist.dismiss("restarts")
    fleet.saved = b"\xff["
    fleet.start(NEW)
    assert list(fleet.steps()) == ["reinstall-nodes"]


def test_list_is_incomplete_until_a_restarted_agent_has_checked_its_node() -> None:
    fleet = ChecklistHarness()
    fleet.controller.receive("d", "presence", build.last_will("d"))
    fleet.run_node("a", NEW, unprotected=None)
    view = fleet.checklist.view()
    assert (view.is_complete, view.unchecked) == (False, ("a", "d"))
    fleet.run_node("a", NEW)
    view = fleet.checklist.view()
    assert (view.is_complete, view.unchecked) == (True, ("d",))
