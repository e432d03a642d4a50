"""Symbols and row helpers for the `vagusctl watch` screen. The symbols can be distinguished without colour."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from rich.text import Text

from vagus_controller.ctl.styles import text
from vagus_controller.models.records import Severity, rank, worst


class Symbols(NamedTuple):
    """The single-character symbols on the screen.

    `traffic` marks a path that both nodes use. `one_way` marks a path that only one node uses. A path without traffic
    gets the `proven` symbol if recent tests show that the path works. Otherwise the path gets the `unproven` symbol.
    """

    severity: Mapping[Severity, str]
    traffic: str
    one_way: str
    proven: str
    unproven: str


_SEVERITY_ORDER: Final = (Severity.OK, Severity.INFO, Severity.WARNING, Severity.CRITICAL, Severity.UNKNOWN)
UNICODE_SYMBOLS: Final = Symbols(dict(zip(_SEVERITY_ORDER, "✓»!✗?", strict=True)), "▶", "▷", "●", "○")
# ASCII symbols, for terminals without Unicode support.
ASCII_SYMBOLS: Final = Symbols(dict(zip(_SEVERITY_ORDER, "+>!X?", strict=True)), "T", "t", "s", "-")

GAP: Final = 2


def is_unhealthy(severity: Severity) -> bool:
    return rank(severity) > rank(Severity.INFO)


def section_title(title: str, severities: Sequence[Severity]) -> str:
    """Return a section title with the number of items and how many of them are unhealthy."""
    unhealthy = sum(map(is_unhealthy, severities))
    return f"{title} {len(severities)}, {unhealthy} unhealthy" if unhealthy else f"{title} {len(severities)}"


def overflow_line(severities: Iterable[Severity]) -> Text:
    """Return the "and N more" line for the items that did not fit."""
    hidden = list(severities)
    unhealthy = sum(map(is_unhealthy, hidden))
    label = (
        f"and {len(hidden)} more, {unhealthy} of them unhealthy"
        if unhealthy
        else f"and {len(hidden)} more, all healthy"
    )
    return text(label, worst(hidden) if unhealthy else None)


def row(cells: Sequence[Text | str], widths: Sequence[int], style: str = "") -> Text:
    """Join cells into one line, padding or truncating each to its width."""
    line = Text(style=style, no_wrap=True)
    for index, (cell, width) in enumerate(zip(cells, widths, strict=True)):
        part = text(cell) if isinstance(cell, str) else cell.copy()
        part.truncate(width, overflow="ellipsis", pad=True)
        line.append_text(part)
        if index < len(widths) - 1:
            line.append(" " * GAP)
    return line


def header_row(cells: Sequence[str], widths: Sequence[int]) -> Text:
    return row(cells, widths, style="reverse")
