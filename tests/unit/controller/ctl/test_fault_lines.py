"""Tests that vagusctl lists a machine's faults one by one."""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace
from rich.console import Console

from browser.reference_fleet import THREE, SimulatedFleet
from vagus_controller.ctl.fault_lines import describe_fault, node_faults, print_faults
from vagus_controller.ctl.incident_tables import print_incident
from vagus_controller.ctl.node_columns import print_nodes
from vagus_controller.ctl.status import print_status
from vagus_controller.models.records import IncidentView
from vagus_controller.models.views import FleetView, NodeView

JOBS = tuple(f"backup-{number}.service" for number in range(6))


@pytest.fixture(scope="module")
def fleet() -> SimulatedFleet:
    """Six jobs have failed on tokyo-1. On berlin-1, a full disk has stopped k3s."""
    fleet = SimulatedFleet(THREE)
    fleet.controller.disk_used["berlin-1"] = 1.0
    fleet.controller.failed_units.update({"tokyo-1": JOBS, "berlin-1": ("k3s.service",)})
    fleet.run(150)
    return fleet


def paragraphs(render: Callable[..., None], *views: Any) -> list[str]:
    output = io.StringIO()
    render(Console(file=output, width=80), *views)
    assert max(map(len, output.getvalue().splitlines())) <= 80
    return [" ".join(paragraph.split()) for paragraph in output.getvalue().split("\n\n")]


def node_of(view: FleetView, name: str) -> NodeView:
    return next(node for node in view.nodes if node.name == name)


def disk_incident(fleet: SimulatedFleet) -> IncidentView:
    return next(incident for incident in fleet.incidents() if incident.cause.state == "full-disk")


@pytest.mark.slow
def test_node_has_one_paragraph_for_each_of_its_own_faults(fleet: SimulatedFleet) -> None:
    view = fleet.view()
    shown = paragraphs(print_faults, node_faults(view, node_of(view, "tokyo-1")))
    for job, paragraph in zip(JOBS, shown, strict=True):
        assert paragraph.startswith(f"{job} failed on tokyo-1.")
        assert f"`sudo journalctl -eu {job} --no-pager`" in paragraph
        assert "It began 2 min ago." in paragraph
        assert f"`sudo vagusctl health ignore failed-service:{job} --node tokyo-1`" in paragraph
        assert "berlin-1" not in paragraph


def test_overviews_shorten_a_long_list_of_one_node(fleet: SimulatedFleet) -> None:
    shown = paragraphs(print_status, fleet.view())
    assert len(shown) == 5
    assert shown[-1] == "tokyo-1 has 3 more faults. To list them, run `sudo vagusctl why tokyo-1`."
    table = paragraphs(print_nodes, fleet.view().nodes)[1]
    assert table.count("failed on tokyo-1") == 3


def test_incident_lists_the_cause_and_its_consequence_once(fleet: SimulatedFleet) -> None:
    cause, effect, *rest = paragraphs(print_incident, disk_incident(fleet), fleet.view().faults)
    assert "disk" not in " ".join(rest).lower()
    assert cause.count("sudo du") == cause.count("It began") == 1
    assert "k3s" not in cause
    assert effect.startswith("As a result, k3s.service failed on berlin-1.")
    assert "`sudo vagusctl health ignore failed-service:k3s.service --node berlin-1`" in effect


def test_name_that_looks_like_an_option_can_be_ignored(fleet: SimulatedFleet) -> None:
    node = node_of(fleet.view(), "tokyo-1")
    node = replace(node, health=(replace(node.health[0], subject="-a b.mount", rule=""),))
    [entry] = node_faults(replace(fleet.view(), faults=()), node)
    assert "`sudo vagusctl health ignore --node tokyo-1 -- '-a b.mount'`" in entry.details[-1]


def test_fault_without_advice_is_not_called_harmless(fleet: SimulatedFleet) -> None:
    view = fleet.view()
    lines = describe_fault(view, replace(view.faults[0], advice="", advice_by_node={}))
    assert "No action" not in " ".join(lines.details)
