"""Renders the nodes section of `vagusctl watch`: each node's metrics and problems, worst first."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rich.text import Text

from vagus_controller.ctl.node_columns import COLUMNS, Cell, NodeColumn, describe_problems
from vagus_controller.ctl.ratings import current_system
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.symbols import GAP, Symbols, header_row, overflow_line, row, section_title
from vagus_controller.ctl.tables import describe_relaying, duration
from vagus_controller.models.records import rank
from vagus_controller.models.views import FleetView, NodeView
from vagus_protocol.messages import System, Unread

_MAX_NAME_WIDTH: Final = 24


def render_nodes(fleet: FleetView, ages: Mapping[str, float], room: int, width: int, symbols: Symbols) -> list[Text]:
    """Return the nodes section in at most `room` lines, starting with its heading.

    `ages` holds the age of each node's data in seconds.
    """
    severities = {node.name: node.severity for node in fleet.nodes}
    columns = [
        column
        for column in COLUMNS
        if column.watch_width is not None and width >= column.watch_from and column.is_used_by(fleet.nodes)
    ]
    title = section_title("NODES", list(severities.values()))
    longest = max((len(node.name) for node in fleet.nodes), default=0)
    name_width = min(max(longest, len(title)), _MAX_NAME_WIDTH, max(width // 3, 8))
    widths = [name_width, *(column.watch_width or 0 for column in columns)]
    spare = width - sum(widths) - GAP * len(widths)
    if spare >= GAP:
        widths.append(spare)
    titles = [column.title for column in columns]

    def render_row(node: NodeView) -> Text:
        cells = [_cell(column, node, symbols) for column in columns]
        return row([node.name, *cells, _notes_cell(node, ages.get(node.name, 0.0))][: len(widths)], widths)

    lines = [header_row([title, *titles, "notes"][: len(widths)], widths)]
    if not fleet.nodes:
        return [*lines, text("no node has reported yet")][:room]
    room -= 1
    ordered = sorted(fleet.nodes, key=lambda node: (-rank(severities[node.name]), node.name))
    shown_count = len(ordered) if len(ordered) <= room else max(room - 1, 0)
    lines += map(render_row, ordered[:shown_count])
    if shown_count < len(ordered) and room > 0:
        lines.append(overflow_line(severities[node.name] for node in ordered[shown_count:]))
    return lines


def _cell(column: NodeColumn, node: NodeView, symbols: Symbols) -> Cell:
    if not column.with_symbol:
        return column.cell(node)
    severity = node.severity
    return text(f"{symbols.severity[severity]} ", severity).append(column.cell(node))


def _notes_cell(node: NodeView, age: float) -> Text:
    notes: list[str] = []
    if node.liveness.state != "fresh" and node.report_age_s is not None:
        notes.append(f"last seen {duration(node.report_age_s + age)} ago")
    system = current_system(node)
    notes += _throttling_flags(system)
    notes += [_describe_unread(item) for item in system.unread] if system is not None else []
    notes += describe_problems(node)
    if node.report is not None:
        own = (item for item in node.report.services if not item.order)
        notes += [f"{item.name} is failing: {item.reason}" for item in own if not item.ok]
    return text("; ".join([*notes, *describe_relaying(node)]))


def _describe_unread(unread: Unread) -> str:
    if unread.cause == "hangs":
        return f"{unread.what} has not answered for {duration(unread.since_s or 0.0)}"
    return f"{unread.what} is not mounted" if unread.cause == "not-mounted" else f"{unread.what}: {unread.cause}"


def _throttling_flags(system: System | None) -> list[str]:
    """Return the names of the Raspberry Pi firmware's active throttling flags."""
    flags = system.throttling if system is not None else None
    if flags is None:
        return []
    by_name = {
        "under-voltage": flags.undervoltage,
        "throttled": flags.throttled,
        "frequency capped": flags.frequency_capped,
        "soft temperature limit": flags.soft_temp_limit,
    }
    return [name for name, is_on in by_name.items() if is_on]
