"""Tests how vagusctl shortens the lists of a large fleet."""

from __future__ import annotations

import io
import re
from collections.abc import Callable

import pytest
from msgspec.structs import replace
from rich.console import Console

from browser import samples
from browser.incident_samples import osaka_overlay_incident, overlay_incident
from vagus_controller.core.fleet import mesh
from vagus_controller.ctl import site_summary
from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.incident_tables import print_incidents
from vagus_controller.ctl.node_columns import print_nodes
from vagus_controller.ctl.output import UNLIMITED_WIDTH
from vagus_controller.ctl.pairs import print_pairs
from vagus_controller.models.records import Severity

FLEET = samples.rated(samples.ring(60, 6))
NODES = tuple(
    replace(node, severity=Severity.CRITICAL, label="Full disk") if node.name == "node-0042" else node
    for node in FLEET.nodes
)


def printed(render: Callable[[Console], None], width: int = 80) -> str:
    output = io.StringIO()
    render(Console(file=output, width=width))
    return output.getvalue()


def first_words(output: str, pattern: str) -> list[str]:
    return re.findall(rf"^({pattern})  ", output, re.MULTILINE)


def test_vagusctl_and_the_controller_agree_on_what_a_large_fleet_is() -> None:
    assert site_summary.SMALL_FLEET_NODES == mesh.SMALL_FLEET_NODES


def test_only_troubled_nodes_get_a_row_and_the_others_are_counted_by_site() -> None:
    output = printed(lambda console: print_nodes(console, NODES))
    assert first_words(output, r"node-\d+|site-\d+") == ["node-0042", "site-00"]
    assert "site-01 (10)" in output


@pytest.mark.parametrize(
    ("options", "width", "rows"), [({"every": True}, 80, 60), ({"site": "Site-00"}, 80, 10), ({}, UNLIMITED_WIDTH, 60)]
)
def test_options_and_pipes_get_every_node(options: dict, width: int, rows: int) -> None:
    assert len(first_words(printed(lambda console: print_nodes(console, NODES, **options), width), r"node-\d+")) == rows


def test_unknown_site_is_an_error_that_names_the_sites() -> None:
    with pytest.raises(CtlError, match="site-05"):
        site_summary.at_site(NODES, "moon")


@pytest.mark.parametrize(("every", "rows"), [(False, 0), (True, 120)])
def test_healthy_pairs_are_listed_only_on_request(every: bool, rows: int) -> None:
    output = printed(lambda console: print_pairs(console, FLEET.pairs, every=every))
    assert len(first_words(output, r"node-\d+--node-\d+")) == rows


def test_incidents_with_the_same_fault_share_a_row_below_a_worse_one() -> None:
    same = [overlay_incident(f"pi-{number}", (f"a--pi-{number}/overlay",), number) for number in range(100, 140)]
    views = [replace(each, severity=Severity.WARNING) for each in same]
    views.append(replace(osaka_overlay_incident(7), severity=Severity.CRITICAL))
    assert first_words(printed(lambda console: print_incidents(console, views, max_rows=30)), r"\d+") == ["7", "100"]
    assert len(first_words(printed(lambda console: print_incidents(console, views)), r"\d+")) == 41


def test_list_folds_merged_incidents_and_shows_which_were_critical() -> None:
    outage = replace(osaka_overlay_incident(7), state="over", worst=Severity.CRITICAL)
    merged = [replace(outage, id=number, state="merged", merged_into=into) for number, into in ((8, 7), (9, 8), (5, 2))]
    output = printed(lambda console: print_incidents(console, [*merged, outage], every=True), UNLIMITED_WIDTH)
    assert first_words(output, r"\d+") == ["5", "7"]
    assert all(part in output for part in ("over, was critical", "incidents 8 and 9", "part of incident 2"))
