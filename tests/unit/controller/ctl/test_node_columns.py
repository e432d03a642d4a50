"""Tests the columns that `vagusctl nodes` and `vagusctl watch` share."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from browser import samples
from browser.samples import BERLIN, OSAKA
from browser.terminal import nodes_rows, watch_node_rows
from vagus_controller.ctl import node_columns, node_lines
from vagus_controller.ctl.node_columns import NodeColumn
from vagus_controller.models.views import FleetView

both_commands = pytest.mark.parametrize("rows", [nodes_rows, watch_node_rows])


def only_osaka(**fields: object) -> FleetView:
    fleet = samples.rated(samples.troubled())
    return replace(fleet, nodes=(replace(fleet.nodes[2], **fields),))


@both_commands
def test_new_column_appears_in_both_commands(rows, monkeypatch: pytest.MonkeyPatch) -> None:
    columns = (*node_columns.COLUMNS, NodeColumn("broker", lambda node: node.broker, drop_order=8, watch_width=14))
    for module in (node_columns, node_lines):
        monkeypatch.setattr(module, "COLUMNS", columns)
    assert "10.60.0.1:8883" in rows(samples.rated(samples.healthy()))[BERLIN]


@both_commands
@pytest.mark.parametrize(("flag", "figure"), [("hot", "81 °C"), ("low_memory", "78 %"), ("full_disk", "63 %")])
def test_metric_is_marked_as_too_high_only_if_the_controller_flags_it(rows, flag: str, figure: str) -> None:
    assert f"{figure} " in rows(only_osaka())[OSAKA]
    assert f"{figure}!" in rows(only_osaka(**{flag: True}))[OSAKA]


@both_commands
def test_outdated_metrics_of_a_node_are_hidden(rows) -> None:
    row = rows(only_osaka(stale=True))[OSAKA]
    assert [figure for figure in ("25.1/4", "6.28", "78 %", "63 %", "°C", "under-voltage") if figure in row] == []
    assert "last known: 6.3 tasks per core" in row


@both_commands
def test_node_state_is_shown_with_the_label_that_the_controller_sent(rows) -> None:
    assert " odd state" in rows(only_osaka(label="Odd state"))[OSAKA]
