"""Renders the fleet's history: the timeline, and the events and decisions that its entries consist of."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.tables import empty_message, format_time, table
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.views import EventEntry, TimelineEntry


def print_timeline(
    console: Console, entries: Sequence[TimelineEntry], about: str | None = None, *, verbose: bool = False
) -> None:
    """Print one row per entry. With `verbose`, its events and decisions follow each entry, oldest first."""
    rows: list[tuple[str, Text]] = []
    for entry in entries:
        rows.append((format_time(entry.at), entry_text(entry)))
        if verbose:
            parts: list[EventEntry | LedgerEntry] = [*entry.ledger, *entry.events]
            rows += [("", _part_text(part)) for part in sorted(parts, key=attrgetter("at"))]
    columns = (TableColumn("when (UTC)"), TableColumn("what happened", wraps=True))
    table(console, columns, rows, empty_message("There are no events", about))


def entry_text(entry: TimelineEntry) -> Text:
    """Return the entry's sentence, preceded by what it is about unless the sentence makes that clear."""
    content = text(entry.text, None if entry.severity is Severity.INFO else entry.severity)
    is_named = entry.kind in ("pause", "leadership", "session") and f" {entry.title} " in entry.text
    if not entry.title or is_named or entry.text.startswith((f"{entry.title} ", f"{entry.title}'s ")):
        return content
    return Text().append(text(f"{entry.title}: ").plain, "bold").append_text(content)


def _part_text(row: EventEntry | LedgerEntry) -> Text:
    details = row.text if isinstance(row, EventEntry) else "; ".join((_describe_decision(row), *row.evidence))
    source = f" from {row.source}" if isinstance(row, EventEntry) and row.source != "controller" else ""
    line = text(f"- {format_time(row.at).rpartition(' ')[2]} {row.subject}{source}: {details}")
    line.stylize("dim")
    return line


def _describe_decision(entry: LedgerEntry) -> str:
    outcome = f" ({entry.outcome})" if entry.outcome else ""
    return f"{entry.action} by {entry.who}{outcome}" + (f": {entry.reason}" if entry.reason else "")
