"""Renders fleet views as vagusctl does, so that tests can read them and compare them with the web page."""

from __future__ import annotations

import io
from collections.abc import Callable

from rich.console import Console

from vagus_controller.ctl.link_lines import render_links
from vagus_controller.ctl.node_columns import print_nodes
from vagus_controller.ctl.node_lines import render_nodes
from vagus_controller.ctl.symbols import UNICODE_SYMBOLS
from vagus_controller.models.views import FleetView

_WIDTH = 200


def nodes_rows(fleet: FleetView) -> dict[str, str]:
    """Return the rows of `vagusctl nodes` by their first word."""
    output = io.StringIO()
    print_nodes(Console(file=output, width=1000), fleet.nodes)
    return {line.split()[0]: line for line in output.getvalue().splitlines() if line}


def _watch_rows(render: Callable[..., list], fleet: FleetView) -> dict[str, str]:
    return {line.plain.split()[0]: line.plain for line in render(fleet, {}, 100, _WIDTH, UNICODE_SYMBOLS)}


def watch_node_rows(fleet: FleetView) -> dict[str, str]:
    """Return the rows of the nodes section of `vagusctl watch` by their first word."""
    return _watch_rows(render_nodes, fleet)


def watch_link_rows(fleet: FleetView) -> dict[str, str]:
    """Return the rows of the links section of `vagusctl watch` by their first word."""
    return _watch_rows(render_links, fleet)
