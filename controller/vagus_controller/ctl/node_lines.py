"""Renders the nodes section of `vagusctl watch`: each node's metrics and problems, worst first."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from rich.text import Text

from vagus_controller.ctl.symbols import GAP, Symbols, header_row, overflow_line, rank, row, section_title, worst
from vagus_controller.ctl.tables import ABSENT, describe_relaying, duration, percent, text
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView, NodeView
from vagus_controller.views.severity import current_system, is_hot
from vagus_protocol.messages import Pressure, System, Unread

_MAX_NAME_WIDTH: Final = 24


class _NodeColumn(NamedTuple):
    """A column of the nodes section. It is hidden in terminals narrower than `min_terminal_width`."""

    title: str
    width: int
    min_terminal_width: int = 0


_COLUMNS: Final = (
    _NodeColumn("site", 12, 110),
    _NodeColumn("state", 10),
    _NodeColumn("per core", 8, 40),
    _NodeColumn("cpu/io/mem", 11, 60),
    _NodeColumn("temp", 6, 50),
    _NodeColumn("memory", 6, 100),
    _NodeColumn("disk", 5, 100),
)


def node_severity(node: NodeView) -> Severity:
    drift = (Severity.WARNING,) if node.drift else ()
    return worst((*(verdict.severity for verdict in node.verdicts), *drift))


def render_nodes(fleet: FleetView, ages: Mapping[str, float], room: int, width: int, symbols: Symbols) -> list[Text]:
    """Return the nodes section in at most `room` lines, starting with its heading.

    `ages` holds the age of each node's data in seconds.
    """
    severities = {node.name: node_severity(node) for node in fleet.nodes}
    visible = [width >= column.min_terminal_width for column in _COLUMNS]
    title = section_title("NODES", list(severities.values()))
    longest = max((len(node.name) for node in fleet.nodes), default=0)
    name_width = min(max(longest, len(title)), _MAX_NAME_WIDTH, max(width // 3, 8))
    widths = [name_width, *(column.width for column, is_visible in zip(_COLUMNS, visible, strict=True) if is_visible)]
    spare = width - sum(widths) - GAP * len(widths)
    if spare >= GAP:
        widths.append(spare)
    titles = [column.title for column, is_visible in zip(_COLUMNS, visible, strict=True) if is_visible]

    def render_row(node: NodeView) -> Text:
        cells = (node.site, _state_cell(node, severities[node.name], symbols), *_metric_cells(node))
        visible_cells = [cell for cell, is_visible in zip(cells, visible, strict=True) if is_visible]
        return row([node.name, *visible_cells, _notes_cell(node, ages.get(node.name, 0.0))][: len(widths)], widths)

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


def _state_cell(node: NodeView, severity: Severity, symbols: Symbols) -> Text:
    """Render the node's state cell from its worst verdict."""
    verdict = max(node.verdicts, key=lambda candidate: rank(candidate.severity))
    label = "drift" if rank(severity) > rank(verdict.severity) else verdict.state.replace("-", " ")
    if severity is Severity.OK:
        label = node.liveness.state
    return text(f"{symbols.severity[severity]} {label}", severity)


def _metric_cells(node: NodeView) -> tuple[Text | str, ...]:
    system = current_system(node)
    if system is None:
        return (ABSENT,) * 5
    memory = disk = ABSENT
    if system.memory_bytes and system.memory_available_bytes is not None:
        memory = percent(1 - system.memory_available_bytes / system.memory_bytes)
    if system.disks:
        disk = percent(max(entry.used for entry in system.disks))
    load = text(f"{system.load1 / system.cores:.2f}", node.load.severity if _is_bad(node.load.severity) else None)
    return load, _format_pressures(system), _temperature_cell(system, hot=is_hot(node)), memory, disk


def _is_bad(severity: Severity) -> bool:
    return rank(severity) > rank(Severity.UNKNOWN)


def _format_pressures(system: System) -> str:
    kinds = (system.psi_cpu, system.psi_io, system.psi_memory)
    return "/".join(map(_format_pressure, kinds)) if any(kinds) else ABSENT


def _format_pressure(pressure: Pressure | None) -> str:
    return ABSENT if pressure is None else f"{pressure.some * 100:.0f}%"


def _temperature_cell(system: System, *, hot: bool) -> Text:
    if system.temperature_c is None:
        return text(ABSENT)
    return text(f"{system.temperature_c:.0f} °C{'!' if hot else ''}", Severity.WARNING if hot else None)


def _notes_cell(node: NodeView, age: float) -> Text:
    notes: list[str] = []
    if node.liveness.state != "fresh" and node.report_age_s is not None:
        notes.append(f"last seen {duration(node.report_age_s + age)} ago")
    system = current_system(node)
    notes += _throttling_flags(system)
    notes += [_describe_unread(item) for item in system.unread] if system is not None else []
    notes += [item.reason for item in node.verdicts if item.severity is not Severity.OK]
    notes += [f"drift: {item}" for item in node.drift]
    if node.report is not None:
        notes += [f"{item.name} is failing: {item.reason}" for item in node.report.services if not item.ok]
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
