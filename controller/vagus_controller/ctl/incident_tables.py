"""Renders incidents and notification channels for a terminal."""

from __future__ import annotations

from collections.abc import Sequence

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.tables import cause_lines, duration, empty_message, format_time, table, text
from vagus_controller.models.phrases import rescued_packets
from vagus_controller.models.records import IncidentView, Severity
from vagus_controller.models.views import ChannelView


def print_incidents(console: Console, views: Sequence[IncidentView], about: str | None = None) -> None:
    columns = (
        *(
            TableColumn("id"),
            TableColumn("state"),
            TableColumn("started (UTC)", 1),
            TableColumn("for", 3),
            TableColumn("what", wraps=True),
        ),
        *(TableColumn("action", wraps=True), TableColumn("acknowledged", 2)),
    )
    rows = [
        (
            *(str(view.id), _state_cell(view), format_time(view.at), duration(view.duration_s), view.title),
            *(view.did, view.resolved_by or view.acknowledged_by),
        )
        for view in views
    ]
    table(console, columns, rows, empty_message("no incident", about))


def print_incident(console: Console, view: IncidentView) -> None:
    """Print one incident in detail: its cause, the problems that belong to it, its timeline and its notes."""
    console.print(text(f"incident {view.id}, {view.state}: {view.title}", view.severity))
    reopened = f", reopened {view.reopened} times" if view.reopened else ""
    console.print(text(f"since {format_time(view.at)} UTC, for {duration(view.duration_s)}{reopened}"))
    for line in cause_lines(view):
        console.print(text(line))
    console.print(text(f"action: {view.did or 'no automatic action'}"))
    if view.rescued:
        console.print(text(rescued_packets(view.rescued)))
    if view.merged_into is not None:
        console.print(text(f"merged into incident {view.merged_into}"))
    if view.resolved_by:
        console.print(text(f"resolved by {view.resolved_by}: {view.resolution}"))
    elif view.acknowledged_by:
        console.print(text(f"acknowledged by {view.acknowledged_by}"))
    columns = (
        TableColumn("", 1),
        TableColumn("what"),
        TableColumn("state"),
        TableColumn("for", 2),
        TableColumn("reason", wraps=True),
    )
    rows = [
        (
            *("cause" if trouble.is_cause else trouble.because or "so", f"{trouble.kind} {trouble.subject}"),
            text("over" if trouble.over else trouble.state, None if trouble.over else trouble.severity),
            *(duration(trouble.since_s), trouble.reason),
        )
        for trouble in view.troubles
    ]
    table(console, columns, rows, "all its findings have cleared")
    if view.troubles_total > len(view.troubles):
        console.print(text(f"and {view.troubles_total - len(view.troubles)} more"))
    for step in view.timeline:
        subject = f"{step.subject} " if step.kind in ("verdict", "action") and step.subject else ""
        console.print(text(f"{format_time(step.at)} {subject}{step.text}", step.severity))
    for note in view.notes:
        console.print(text(f"{format_time(note.at)} {note.who}: {note.text}"))


def incident_line(view: IncidentView) -> Text:
    state = "" if view.state == "open" else f", {view.state}"
    return text(f"{format_time(view.ended_at or view.at)} UTC incident {view.id}{state}: {view.title}", view.severity)


def print_channels(console: Console, views: Sequence[ChannelView]) -> None:
    columns = (
        *(
            TableColumn("channel"),
            TableColumn("service", 1),
            TableColumn("state"),
            TableColumn("waiting", 2),
            TableColumn("sent", 4),
        ),
        *(TableColumn("last (UTC)", 3), TableColumn("receives", 5), TableColumn("note", wraps=True)),
    )
    severity = {"works": Severity.OK, "fails": Severity.CRITICAL}
    rows = [
        (
            *(
                channel.name,
                channel.service,
                text(channel.state, severity.get(channel.state)),
                str(channel.waiting),
                str(channel.sent),
            ),
            format_time(channel.last_sent_at) if channel.last_sent_at is not None else "never",
            ", ".join((*channel.severities, *channel.kinds, *channel.sites)),
            channel.failure or channel.quiet,
        )
        for channel in views
    ]
    table(console, columns, rows, "no channels; add one with `vagusctl notify add`")


def _state_cell(view: IncidentView) -> Text:
    return text(view.severity.value if view.state == "open" else view.state, view.severity)
