"""Renders the nodes section of `vagusctl watch`: each node's metrics and problems, worst first."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from rich.text import Text

from vagus_controller.ctl.symbols import GAP, Signs, counted, head, rank, rest, row, worst
from vagus_controller.ctl.tables import ABSENT, duration, percent, relaying, text
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView, NodeView
from vagus_controller.views.severity import current_system, is_hot
from vagus_protocol.messages import Pressure, System, Unread

_NAME_AT_MOST: Final = 24


class _Column(NamedTuple):
    """A column of the nodes section. It is hidden in terminals narrower than `from_width`."""

    title: str
    width: int
    from_width: int = 0


_COLUMNS: Final = (
    _Column("site", 12, 110),
    _Column("state", 10),
    _Column("per core", 8, 40),
    _Column("cpu/io/mem", 11, 60),
    _Column("temp", 6, 50),
    _Column("memory", 6, 100),
    _Column("disk", 5, 100),
)


def mood(node: NodeView) -> Severity:
    drift = (Severity.WARNING,) if node.drift else ()
    return worst((*(each.severity for each in node.verdicts), *drift))


def nodes(fleet: FleetView, ages: Mapping[str, float], room: int, width: int, signs: Signs) -> list[Text]:
    """Return the nodes section in at most `room` lines, starting with its heading.

    `ages` holds the age of each node's data in seconds.
    """
    moods = {node.name: mood(node) for node in fleet.nodes}
    shown = [width >= column.from_width for column in _COLUMNS]
    title = counted("NODES", list(moods.values()))
    longest = max((len(node.name) for node in fleet.nodes), default=0)
    name = min(max(longest, len(title)), _NAME_AT_MOST, max(width // 3, 8))
    widths = [name, *(column.width for column, is_in in zip(_COLUMNS, shown, strict=True) if is_in)]
    left = width - sum(widths) - GAP * len(widths)
    if left >= GAP:
        widths.append(left)
    titles = [column.title for column, is_in in zip(_COLUMNS, shown, strict=True) if is_in]

    def line(node: NodeView) -> Text:
        cells = (node.site, _state(node, moods[node.name], signs), *_figures(node))
        kept = [cell for cell, is_in in zip(cells, shown, strict=True) if is_in]
        return row([node.name, *kept, _notes(node, ages.get(node.name, 0.0))][: len(widths)], widths)

    lines = [head([title, *titles, "notes"][: len(widths)], widths)]
    if not fleet.nodes:
        return [*lines, text("no node has reported yet")][:room]
    room -= 1
    found = sorted(fleet.nodes, key=lambda node: (-rank(moods[node.name]), node.name))
    whole = len(found) if len(found) <= room else max(room - 1, 0)
    lines += map(line, found[:whole])
    if whole < len(found) and room > 0:
        lines.append(rest(moods[node.name] for node in found[whole:]))
    return lines


def _state(node: NodeView, severity: Severity, signs: Signs) -> Text:
    """Render the node's state cell from its worst verdict."""
    verdict = max(node.verdicts, key=lambda each: rank(each.severity))
    words = "drift" if rank(severity) > rank(verdict.severity) else verdict.state.replace("-", " ")
    if severity is Severity.OK:
        words = node.liveness.state
    return text(f"{signs.severity[severity]} {words}", severity)


def _figures(node: NodeView) -> tuple[Text | str, ...]:
    system = current_system(node)
    if system is None:
        return (ABSENT,) * 5
    memory = disk = ABSENT
    if system.memory_bytes and system.memory_available_bytes is not None:
        memory = percent(1 - system.memory_available_bytes / system.memory_bytes)
    if system.disks:
        disk = percent(max(each.used for each in system.disks))
    load = text(f"{system.load1 / system.cores:.2f}", node.load.severity if _is_bad(node.load.severity) else None)
    return load, _pressure(system), _temperature(system, hot=is_hot(node)), memory, disk


def _is_bad(severity: Severity) -> bool:
    return rank(severity) > rank(Severity.UNKNOWN)


def _pressure(system: System) -> str:
    kinds = (system.psi_cpu, system.psi_io, system.psi_memory)
    return "/".join(map(_share, kinds)) if any(kinds) else ABSENT


def _share(pressure: Pressure | None) -> str:
    return ABSENT if pressure is None else f"{pressure.some * 100:.0f}%"


def _temperature(system: System, *, hot: bool) -> Text:
    if system.temperature_c is None:
        return text(ABSENT)
    return text(f"{system.temperature_c:.0f} °C{'!' if hot else ''}", Severity.WARNING if hot else None)


def _notes(node: NodeView, age: float) -> Text:
    found: list[str] = []
    if node.liveness.state != "fresh" and node.report_age_s is not None:
        found.append(f"last seen {duration(node.report_age_s + age)} ago")
    system = current_system(node)
    found += _power(system)
    found += [_missing(each) for each in system.unread] if system is not None else []
    found += [each.reason for each in node.verdicts if each.severity is not Severity.OK]
    found += [f"drift: {each}" for each in node.drift]
    if node.report is not None:
        found += [f"{each.name} is failing: {each.reason}" for each in node.report.services if not each.ok]
    return text("; ".join([*found, *relaying(node)]))


def _missing(unread: Unread) -> str:
    if unread.cause == "hangs":
        return f"{unread.what} has not answered for {duration(unread.since_s or 0.0)}"
    return f"{unread.what} is not mounted" if unread.cause == "not-mounted" else f"{unread.what}: {unread.cause}"


def _power(system: System | None) -> list[str]:
    """Return the names of the Raspberry Pi firmware's active throttling flags."""
    flags = system.throttling if system is not None else None
    if flags is None:
        return []
    now = {
        "under-voltage": flags.undervoltage,
        "throttled": flags.throttled,
        "frequency capped": flags.frequency_capped,
        "soft temperature limit": flags.soft_temp_limit,
    }
    return [name for name, is_on in now.items() if is_on]
