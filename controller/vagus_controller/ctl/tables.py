"""The number formats and tables that several commands share."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Final

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl import grid
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.ratings import state_label
from vagus_controller.ctl.styles import text
from vagus_controller.models.phrases import (
    count,
    join_limited,
    limit_lines,
    path_label,
    path_name,
    rescued_packets,
    size,
)
from vagus_controller.models.records import (
    LedgerEntry,
    Severity,
)
from vagus_controller.models.views import (
    EventEntry,
    FleetView,
    NodeView,
    PairView,
    PathView,
    VerdictView,
    WindowView,
)
from vagus_protocol import durations

ABSENT: Final = "-"
NO_PAIRS: Final = "There are no pairs yet. A pair needs two nodes that have each other as peers."


def duration(seconds: float | None) -> str:
    return ABSENT if seconds is None else durations.duration(seconds)


def percent(share: float | None) -> str:
    return ABSENT if share is None else f"{share * 100:.0f} %"


def transport(path: PathView) -> str:
    """Return how the link is connected: "LAN", "direct" or "via RELAY"; "" if unknown."""
    if path.relayed_by:
        return f"via {path.relayed_by}"
    return "LAN" if path.transport == "lan" else path.transport


def describe_relaying(node: NodeView) -> list[str]:
    """Return one phrase for each path on which the node relays traffic."""
    return [
        f"relays {path_name(relay.path)} for {count(len(relay.pairs), 'pair')}"
        + ("" if relay.bps is None or relay.bytes is None else f": {size(relay.bps)}/s, {size(relay.bytes)} in total")
        for relay in node.relaying
        if relay.pairs
    ]


def print_relays(console: Console, views: Sequence[NodeView]) -> None:
    for node in views:
        for message in describe_relaying(node):
            print_wrapped(console, f"{node.name} {message}")


def format_time(at: float) -> str:
    """Format a Unix time in UTC, as the controller does everywhere, because a fleet spans time zones."""
    try:
        return time.strftime("%m-%d %H:%M:%S", time.gmtime(at))
    except (OverflowError, ValueError, OSError):
        return ABSENT


def table(console: Console, columns: Sequence[TableColumn], rows: Iterable[Sequence[Text | str]], empty: str) -> None:
    """Print a table, or the message `empty` if there are no rows.

    Each row must have a cell for every column, including the columns that are dropped for lack of space.
    """
    cells = [[text(cell) if isinstance(cell, str) else cell for cell in row] for row in rows]
    if cells:
        grid.table(console, columns, cells)
    elif empty:
        print_wrapped(console, empty)


def print_verdicts(console: Console, views: Sequence[VerdictView], *, evidence: bool = True) -> None:
    columns = (TableColumn("what"), TableColumn("state"), TableColumn("for", 1), TableColumn("reason", wraps=True))
    rows = [
        (
            f"{verdict.kind} {verdict.subject}",
            text(state_label(verdict.state), verdict.severity),
            duration(verdict.since_s),
            "; ".join((verdict.reason, *(verdict.evidence[:4] if evidence else ()))),
        )
        for verdict in views
    ]
    table(console, columns, rows, "")


def print_links(console: Console, pairs: Sequence[PairView]) -> None:
    """Print one row per link. Its state and role are shown at any width."""
    is_lossy = any(path.verdict.state == "degraded" for pair in pairs for path in pair.paths)
    columns = (
        *(TableColumn("pair"), TableColumn("path"), TableColumn("state"), TableColumn("role")),
        *(
            TableColumn("transport", 1),
            TableColumn("rtt", 3 if is_lossy else 2),
            TableColumn("loss", 2 if is_lossy else 3),
        ),
    )
    table(console, columns, [_link_row(pair, path) for pair in pairs for path in pair.paths], NO_PAIRS)


def print_copies(console: Console, pairs: Sequence[PairView]) -> None:
    """Print which pairs are protected by packet copies, and how many packets the copies have carried."""
    copies = {pair.name: pair.copies for pair in pairs if pair.copies is not None}
    if len(copies) == 1:
        lines = [view.text for view in copies.values()]
    else:
        unprotected: dict[str, list[str]] = {}
        for name, view in copies.items():
            if view.state != "ready":
                unprotected.setdefault(view.text, []).append(name)
        protected = sum(view.state == "ready" for view in copies.values())
        summary = f"Packet copies, which reduce loss during a failover, are on for {protected} of {len(copies)} pairs."
        lines = [summary] if copies else []
        lines += limit_lines([f"- {reason} {_affected(names, len(copies))}" for reason, names in unprotected.items()])
    if rescued := sum(view.rescued for view in copies.values()):
        lines.append(f"Since the agents started, {rescued_packets(rescued)}.")
    for line in lines:
        print_wrapped(console, line, rest="  " if line.startswith("- ") else "")


def _affected(pairs: Sequence[str], total: int) -> str:
    return "This affects every pair." if len(pairs) == total else f"This affects {join_limited(pairs, 2)}."


def _link_row(pair: PairView, path: PathView) -> tuple[Text | str, ...]:
    # Agents still report their last figures for a link that is down or that they can no longer measure.
    is_measured = state_label(path.verdict.state) not in ("down", "unknown")
    return (
        pair.name if path is pair.paths[0] else "",
        f"{path_label(path.path)} (metered)" if path.metered else path_label(path.path),
        text(state_label(path.verdict.state), path.severity),
        _role(pair, path),
        transport(path) or ABSENT,
        duration(worst_measurement(path, "rtt_s")) if is_measured else ABSENT,
        percent(worst_measurement(path, "loss_10s")) if is_measured else ABSENT,
    )


def _role(pair: PairView, path: PathView) -> Text:
    if senders := pair.observed.count(path.path):
        if pair.cut_off:
            return text("node down" if pair.unreachable else "cut off", Severity.CRITICAL)
        return text("in use" if senders == 2 else "used by one end")
    if path.proven:
        is_lossy = path.verdict.state in ("degraded", "one-way-loss")
        return text("usable but lossy", Severity.WARNING) if is_lossy else text("ready")
    return text("not usable" if state_label(path.verdict.state) == "down" else "not proven", Severity.WARNING)


def worst_measurement(path: PathView, field: str) -> float | None:
    """Return the higher of the values that the link's two nodes measured for `field`, or None if there is no value."""
    links = [end.link for end in path.ends if end.link is not None]
    # A link that is down has no round-trip time, although its agents still report the last one.
    if field == "rtt_s" and any(link.state == "down" for link in links):
        return None
    values = [getattr(link, field) for link in links]
    return max((value for value in values if value is not None), default=None)


def empty_message(message: str, about: str | None) -> str:
    """Return the message for an empty table.

    `about` is the name by which the user filtered the table, if any. A mistyped name also gives an empty table, so the
    message then explains how to list the valid names.
    """
    return f"{message} about {about}. To check the name, run `sudo vagusctl nodes`." if about else f"{message}."


def print_windows(console: Console, views: Sequence[WindowView]) -> None:
    columns = (
        *(TableColumn("id", 1), TableColumn("window (default UTC)"), TableColumn("applies to"), TableColumn("state")),
        TableColumn("reason", wraps=True),
    )
    rows = [
        (
            *("file" if window.id is None else str(window.id), window.at, f"{window.scope} {window.target}".strip()),
            *(text("open", Severity.WARNING) if window.open else "closed", window.reason),
        )
        for window in views
    ]
    table(console, columns, rows, "There are no maintenance windows. To add one, see `vagusctl windows add --help`.")


def event_line(entry: EventEntry) -> Text:
    return text(f"{format_time(entry.at)} UTC {entry.subject} {entry.kind}: {entry.text}", entry.severity)


def ledger_line(entry: LedgerEntry) -> Text:
    outcome = f" ({entry.outcome})" if entry.outcome else ""
    return text(f"{format_time(entry.at)} UTC {entry.who}: {entry.action} {entry.subject}: {entry.reason}{outcome}")


def fleet_line(fleet: FleetView) -> Text:
    return text(f"{format_time(fleet.at)} UTC {fleet.summary}", fleet.severity)
