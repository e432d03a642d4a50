"""Tests which steps an upgrade leaves, when they vanish, and how long a dismissal lasts."""

from __future__ import annotations

from typing import Any

import pytest

from unit.controller.upgrade.checklist_harness import NEW, OLD, UNDECIDED, ChecklistHarness
from vagus_controller.models.records import Refused
from vagus_controller.upgrade.steps import RemainingStep, StepFleet, StepNode, remaining_steps
from vagus_controller.upgrade.steps_text import describe
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Access, Repair, Unprotected
from vagus_protocol.upgrade_steps import UpgradeStepCode

NAMES = {"unprotected": (Unprotected(code="names-unprotected"),)}
FIREWALL = {"steps": ("repair-firewall",)}


def codes(*nodes: StepNode, version: str = NEW, first: str = "", **fleet: bool) -> list[str]:
    return [step.code for step in remaining_steps(StepFleet(version, first, nodes, **fleet))]


def node(version: str = NEW, *, monitored: bool = False, **report: Any) -> StepNode:
    return StepNode("a", version, monitored, build.report("a", **report))


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        (node(), []),
        (node(OLD), ["upgrade-nodes"]),
        (node("0.7.0+g1a2b3c4"), ["upgrade-nodes"]),
        (node("0.2.0"), ["reinstall-nodes"]),
        (node("0.10.0"), []),
        (StepNode("a", ""), []),
        (node(**NAMES), ["protect-names"]),
        (node(OLD, **NAMES), ["upgrade-nodes", "protect-names"]),
        (node("0.5.0", **NAMES), ["upgrade-nodes"]),
        (node(unprotected=(Unprotected(code="names-unprotected", ports=(53,)),)), []),
        (node(unprotected=(Unprotected(code="names-unprotected", networks=("b",)),)), []),
        (node(unprotected=(Unprotected(code="masqueraded"),)), ["protect-containers"]),
        (node(access=Access(state="not-enforced")), ["enforce-access"]),
        (node(access=Access(state="enforced")), []),
        (node(**UNDECIDED), ["allow-restarts"]),
        (node(repair=Repair()), []),
        (node(steps=("allow-restarts",), repair=Repair(allowed=True)), []),
        (node(monitored=True, **UNDECIDED), []),
        (node(monitored=True, **FIREWALL), ["repair-firewall"]),
        (node(steps=("of-a-later-release",)), []),
    ],
)
def test_steps_follow_from_a_nodes_release_and_report(reported: StepNode, expected: list[str]) -> None:
    assert codes(reported) == expected


def test_nodes_need_a_copy_of_the_release_if_the_controller_offers_none() -> None:
    assert codes(node(OLD), offers_release=False) == ["reinstall-nodes"]


def test_fleet_that_started_with_this_release_is_not_asked_about_choices_of_its_setup() -> None:
    reported = node(steps=("allow-restarts", "repair-firewall"), repair=Repair(), **NAMES)
    assert codes(reported, first=NEW) == []
    assert codes(reported, first=NEW, version="0.8.0") == ["repair-firewall", "upgrade-nodes"]


@pytest.mark.parametrize(
    ("size", "monitored", "every_pair", "is_suggested"),
    [(21, True, True, True), (20, True, True, False), (21, False, True, False), (21, True, False, False)],
)
def test_few_peers_are_suggested_only_where_they_change_something(
    size: int, monitored: bool, every_pair: bool, is_suggested: bool
) -> None:
    nodes = [StepNode(f"n{number}", NEW, monitored) for number in range(size)]
    assert codes(*nodes, every_pair=every_pair) == ["few-peers"] * is_suggested


@pytest.mark.parametrize("code", UpgradeStepCode)
def test_step_for_500_nodes_is_one_line_with_a_count_and_a_command(code: UpgradeStepCode) -> None:
    names = tuple(f"kiosk-{number}" for number in range(500))
    view = describe(RemainingStep(code, names), NEW, names)
    assert "500 nodes" in view.text
    assert "kiosk" not in view.text
    assert view.command.startswith("sudo ")


def test_ansible_is_mentioned_only_for_nodes_without_a_join_line() -> None:
    step = RemainingStep(UpgradeStepCode.ALLOW_RESTARTS, ("a", "b"))
    assert describe(step, NEW, {"a", "b"}).alternative == ""
    assert "vagus_repair_tailscale" in describe(step, NEW, {"a"}).alternative


def test_steps_appear_and_vanish_as_the_nodes_are_upgraded() -> None:
    fleet = ChecklistHarness()
    assert fleet.steps() == {"reinstall-nodes": ("a", "b", "c")}
    fleet.run_node("a", NEW, **UNDECIDED)
    assert fleet.steps() == {"reinstall-nodes": ("b", "c"), "allow-restarts": ("a",)}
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
    assert list(fleet.steps()) == ["allow-restarts"], "a step that appears later was not dismissed"
    fleet.checklist.dismiss("allow-restarts")
    assert fleet.steps() == {}
    fleet.start("0.8.0")
    assert list(fleet.steps()) == ["reinstall-nodes", "allow-restarts"]


def test_unknown_step_is_refused_and_corrupt_state_hides_nothing() -> None:
    fleet = ChecklistHarness()
    with pytest.raises(Refused, match="allow-restarts"):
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
