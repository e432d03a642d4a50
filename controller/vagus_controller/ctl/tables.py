"""Renders API views as tables and sentences for a terminal.

Data from the fleet is treated as plain text: markup is not interpreted and control characters are replaced.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace
from rich.console import Console
from rich.text import Text

from vagus_controller.ctl import grid
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.ratings import is_stale, path_severity, quorum_severity
from vagus_controller.models import durations
from vagus_controller.models.hours import with_zone
from vagus_controller.models.phrases import join_limited, limit_lines, rescued_packets
from vagus_controller.models.records import (
    DrillView,
    IncidentView,
    LastDrill,
    LedgerEntry,
    PauseView,
    PlanView,
    Severity,
)
from vagus_controller.models.views import (
    CheckView,
    EventEntry,
    FleetView,
    NodeView,
    PairView,
    PathView,
    QuorumView,
    VerdictView,
    WhyView,
    WindowView,
)

_STYLES: Final = {
    Severity.OK: "green",
    Severity.INFO: "blue",
    Severity.WARNING: "yellow",
    Severity.CRITICAL: "bold red",
    Severity.UNKNOWN: "magenta",
}
ABSENT: Final = "-"


def text(value: str, severity: Severity | None = None) -> Text:
    clean = "".join(char if char.isprintable() else "\ufffd" for char in value)
    return Text(clean, style=_STYLES[severity] if severity is not None else "")


def duration(seconds: float | None) -> str:
    return ABSENT if seconds is None else durations.duration(seconds)


def percent(share: float | None) -> str:
    return ABSENT if share is None else f"{share * 100:.0f} %"


def _format_size(value: float) -> str:
    units = ["B", "KiB", "MiB", "GiB", "TiB"]
    while value >= 1024 and len(units) > 1:
        value /= 1024
        del units[0]
    return f"{value:.{1 if value < 9.95 and units[0] != 'B' else 0}f} {units[0]}"


def transport(path: PathView) -> str:
    """Return how the link is connected: "LAN", "direct" or "via RELAY"; "" if unknown."""
    if path.relayed_by:
        return f"via {path.relayed_by}"
    return "LAN" if path.transport == "lan" else path.transport


def describe_relaying(node: NodeView) -> list[str]:
    """Return one phrase for each path on which the node relays traffic."""
    return [
        f"relays {len(relay.pairs)} pair{'' if len(relay.pairs) == 1 else 's'} on {relay.path}"
        + (
            ""
            if relay.bps is None or relay.bytes is None
            else f": {_format_size(relay.bps)}/s, {_format_size(relay.bytes)} in total"
        )
        for relay in node.relaying
        if relay.pairs
    ]


def print_relays(console: Console, views: Sequence[NodeView]) -> None:
    for node in views:
        for message in describe_relaying(node):
            console.print(text(f"{node.name} {message}"))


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
    grid.table(console, columns, cells, text(empty))


_URGENT: Final = (Severity.WARNING, Severity.CRITICAL)


def print_status(console: Console, fleet: FleetView) -> None:
    console.print(text(fleet.summary, fleet.severity))
    console.print(
        text(
            f"fleet {fleet.fleet}, controller {fleet.controller} ({fleet.version}), mode {fleet.mode}, "
            f"epoch {fleet.epoch}, up {duration(fleet.uptime_s)}, broker {fleet.broker or 'none'}"
        )
    )
    if not fleet.leads:
        console.print(text(f"this controller is on standby and makes no decisions: {fleet.standing}", Severity.INFO))
    for pause in fleet.pauses:
        message = f"{_scope_label(pause)} paused by {pause.who} ({pause.reason or 'no reason given'})"
        remaining = f"{duration(pause.expires_s)} left, `vagusctl resume {pause.id}` ends it"
        console.print(text(f"{message}: {remaining}", Severity.WARNING))
    for window in fleet.windows:
        message = (
            f"{_scope_label(window)} in maintenance ({window.reason or 'no reason given'}): {with_zone(window.at)}"
        )
        console.print(text(message, Severity.WARNING))
    candidates: list[VerdictView] = [fleet.observer, fleet.quorum.verdict]
    for node in fleet.nodes:
        candidates += (node.liveness,) if is_stale(node) else node.verdicts
    candidates += [
        replace(path.verdict, severity=path_severity(pair, path)) for pair in fleet.pairs for path in pair.paths
    ]
    print_verdicts(
        console,
        [verdict for verdict in candidates if verdict.severity in _URGENT],
        "nothing needs attention",
        evidence=False,
    )
    moved = [pair for pair in fleet.pairs if pair.origin != "default" or pair.status != "settled"]
    if moved:
        console.print(text("pairs that are not on their primary path, or are waiting:"))
        print_links(console, moved, skip_urgent=True)


def _scope_label(view: PauseView | WindowView) -> str:
    return f"{view.scope} {view.target}".strip()


def print_verdicts(console: Console, views: Sequence[VerdictView], empty: str, *, evidence: bool = True) -> None:
    columns = (TableColumn("what"), TableColumn("state"), TableColumn("for", 1), TableColumn("reason", wraps=True))
    rows = [
        (
            f"{verdict.kind} {verdict.subject}",
            text(verdict.state, verdict.severity),
            duration(verdict.since_s),
            _reason_with_evidence(verdict) if evidence else verdict.reason,
        )
        for verdict in views
    ]
    table(console, columns, rows, empty)


def _reason_with_evidence(verdict: VerdictView) -> str:
    return "; ".join((verdict.reason, *verdict.evidence[:4]))


def print_links(console: Console, pairs: Sequence[PairView], *, skip_urgent: bool = False) -> None:
    """Print the table of links, followed by one line of explanation per problem.

    `skip_urgent` leaves out the explanations of warnings and critical problems. Set it if the caller has already
    printed these explanations.
    """
    columns = (
        *(
            TableColumn("pair"),
            TableColumn("path"),
            TableColumn("state"),
            TableColumn("transport"),
            TableColumn("rtt", 1),
            TableColumn("loss", 2),
        ),
        *(TableColumn("standby", 3), TableColumn("traffic"), TableColumn("status")),
    )
    rows = [_link_row(pair, path) for pair in pairs for path in pair.paths]
    table(console, columns, rows, "no pairs yet: no two nodes have each other as peers")
    for pair in pairs:
        if pair.reason and (pair.status, pair.origin) != ("settled", "default"):
            console.print(text(f"{pair.name}: {pair.reason}"))
        for path in pair.paths:
            if path.verdict.severity in _URGENT and skip_urgent:
                continue
            if path.verdict.severity is not Severity.OK:
                console.print(text(f"{path.verdict.subject} {path.verdict.state}: {path.verdict.reason}"))
            elif path.unproven:
                console.print(text(f"{path.verdict.subject} is not proven: {path.unproven}"))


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
        lines = [f"Copies protect {protected} of {len(copies)} pairs."] if copies else []
        lines += limit_lines([f"{join_limited(names)}: {reason}" for reason, names in unprotected.items()])
    if rescued := sum(view.rescued for view in copies.values()):
        lines.append(f"Since the agents started, {rescued_packets(rescued)}.")
    for line in lines:
        console.print(text(line))


def _link_row(pair: PairView, path: PathView) -> tuple[Text | str, ...]:
    first = path is pair.paths[0]
    sides = [node for node, used in zip(pair.nodes, pair.observed, strict=True) if used == path.path]
    traffic = {0: "", 1: f"from {sides[0]}" if sides else "", 2: "both ends"}[len(sides)]
    status = pair.status if pair.origin == "default" else f"{pair.status} ({pair.origin})"
    return (
        *(
            pair.name if first else "",
            f"{path.path} (metered)" if path.metered else path.path,
            text(path.verdict.state, path_severity(pair, path)),
            transport(path) or ABSENT,
        ),
        *(duration(worst_measurement(path, "rtt_s")), percent(worst_measurement(path, "loss_10s"))),
        "proven" if path.proven else text("not proven", Severity.WARNING),
        traffic,
        status if pair.assigned == path.path else "",
    )


def worst_measurement(path: PathView, field: str) -> float | None:
    """Return the higher of the values that the link's two nodes measured for `field`, or None if there is no value."""
    links = [end.link for end in path.ends if end.link is not None]
    # A dead link has no round-trip time, although its agents still report the last one.
    if field == "rtt_s" and any(link.state == "down" for link in links):
        return None
    values = [getattr(link, field) for link in links]
    return max((value for value in values if value is not None), default=None)


def print_quorum(console: Console, view: QuorumView) -> None:
    console.print(text(f"{view.verdict.state}: {_reason_with_evidence(view.verdict)}", quorum_severity(view)))
    margin = "unknown" if view.margin is None else str(view.margin)
    console.print(
        text(
            f"{view.answering} of {view.voters} voters answer, {margin} more may fail; "
            f"leader {view.leader or 'none'}, term {ABSENT if view.term is None else view.term}, "
            f"{view.leader_changes_1h} leader changes in the last hour"
        )
    )
    columns = (
        *(
            TableColumn("member"),
            TableColumn("answers"),
            TableColumn("read"),
            TableColumn("term", 1),
            TableColumn("applied", 3),
        ),
        *(TableColumn("heard", 2), TableColumn("note", wraps=True)),
    )
    rows: list[tuple[str, ...]] = []
    for member in view.members:
        etcd = member.etcd
        if etcd is None:
            rows.append((member.node, ABSENT, ABSENT, ABSENT, ABSENT, duration(member.age_s), "no report yet"))
            continue
        notes = [
            note for note in (etcd.reason, etcd.read_error, *etcd.alarms, "learner" if etcd.learner else "") if note
        ]
        rows.append(
            (
                *(
                    member.node,
                    "yes" if etcd.answering else "not known" if etcd.absence == "unasked" else "no",
                    duration(etcd.read_s),
                ),
                *(ABSENT if value is None else str(value) for value in (etcd.term, etcd.applied_index)),
                *(duration(member.age_s), "; ".join(notes)),
            )
        )
    table(console, columns, rows, "no node reports an etcd member")


def empty_message(message: str, about: str | None) -> str:
    """Return the message for an empty table.

    `about` is the name by which the user filtered the table, if any. A mistyped name also gives an empty table, so the
    message then explains how to list the valid names.
    """
    return f"{message} about {about}; `vagusctl nodes` and `links` list the names" if about else message


def print_events(console: Console, entries: Sequence[EventEntry], about: str | None = None) -> None:
    columns = (
        TableColumn("id", 2),
        TableColumn("when (UTC)"),
        TableColumn("subject"),
        TableColumn("kind", 1),
        TableColumn("what", wraps=True),
    )
    rows = [
        (str(event.id), format_time(event.at), event.subject, event.kind, text(event.text, event.severity))
        for event in entries
    ]
    table(console, columns, rows, "no events yet" if about is None else empty_message("no events", about))


def print_ledger(console: Console, entries: Sequence[LedgerEntry]) -> None:
    columns = (
        *(
            TableColumn("id", 2),
            TableColumn("when (UTC)"),
            TableColumn("who", 1),
            TableColumn("action"),
            TableColumn("subject"),
        ),
        *(TableColumn("reason", wraps=True), TableColumn("outcome")),
    )
    rows = [
        (
            *(str(entry.id), format_time(entry.at), entry.who, entry.action, entry.subject),
            *("; ".join((entry.reason, *entry.evidence)), entry.outcome),
        )
        for entry in entries
    ]
    table(console, columns, rows, "no decisions yet")


def print_pauses(console: Console, views: Sequence[PauseView]) -> None:
    columns = (
        TableColumn("pause"),
        TableColumn("of"),
        TableColumn("ends in"),
        TableColumn("who", 1),
        TableColumn("reason", wraps=True),
    )
    rows = [
        (str(pause.id), f"{pause.scope} {pause.target}".strip(), duration(pause.expires_s), pause.who, pause.reason)
        for pause in views
    ]
    table(console, columns, rows, "no pauses")


def print_windows(console: Console, views: Sequence[WindowView]) -> None:
    columns = (
        *(TableColumn("id", 1), TableColumn("window (default UTC)"), TableColumn("of"), TableColumn("state")),
        TableColumn("reason", wraps=True),
    )
    rows = [
        (
            *("file" if window.id is None else str(window.id), window.at, _scope_label(window)),
            *(text("open", Severity.WARNING) if window.open else "closed", window.reason),
        )
        for window in views
    ]
    table(console, columns, rows, "no windows; add one with `vagusctl windows add`")


_PLAN_STYLES: Final = {
    "dry run": Severity.INFO,
    "under way": Severity.INFO,
    "done": Severity.OK,
    "stopped": Severity.WARNING,
}
_STEP_STYLES: Final = {
    "on trial": Severity.INFO,
    "confirmed": Severity.OK,
    "rolled back": Severity.WARNING,
    "refused": Severity.WARNING,
}


def print_plan(console: Console, view: PlanView) -> None:
    """Print one plan: what it does, its stages, its checks and what blocks it."""
    number = f"plan {view.id}, " if view.id else ""
    console.print(text(f"{number}{view.state}: {view.what} ({view.reason})", _PLAN_STYLES[view.state]))
    if view.outcome:
        console.print(text(f"stopped {view.outcome}", Severity.WARNING))
    columns = (
        *(TableColumn("stage"), TableColumn("pair"), TableColumn("from", 1), TableColumn("to"), TableColumn("state")),
        TableColumn("note", wraps=True),
    )
    rows = [
        (
            *(str(number) if step is stage.steps[0] else "", step.pair, step.was, step.path),
            *(text(step.state, _STEP_STYLES.get(step.state)), step.reason),
        )
        for number, stage in enumerate(view.stages, 1)
        for step in stage.steps
    ]
    table(console, columns, rows, "no pair")
    for title, lines in (
        ("checked before and after:", view.checks),
        ("blocked by:", view.stops),
        ("nothing to do for:", view.skipped),
    ):
        if lines:
            console.print(title)
            for line in lines:
                console.print(text(f"  {line}"))


def print_plans(console: Console, views: Sequence[PlanView]) -> None:
    columns = (
        *(
            TableColumn("plan"),
            TableColumn("started"),
            TableColumn("who", 2),
            TableColumn("what", wraps=True),
            TableColumn("state"),
        ),
        *(TableColumn("pairs"), TableColumn("reason", 1, wraps=True), TableColumn("note", wraps=True)),
    )
    rows = []
    for view in views:
        steps = [step for stage in view.stages for step in stage.steps]
        done = sum(step.state == "confirmed" for step in steps)
        state = text(view.state, _PLAN_STYLES[view.state])
        started = f"{duration(view.age_s)} ago"
        rows.append(
            (str(view.id), started, view.who, view.what, state, f"{done} of {len(steps)}", view.reason, view.outcome)
        )
    table(console, columns, rows, "no plans yet")


_DRILL_STYLES: Final = {"ok": Severity.OK, "aborted": Severity.WARNING, "skipped": Severity.WARNING}


def print_drills(console: Console, views: Sequence[DrillView]) -> None:
    columns = (
        *(
            TableColumn("drill"),
            TableColumn("started", 1),
            TableColumn("who", 3),
            TableColumn("pair"),
            TableColumn("by", 2),
            TableColumn("state"),
        ),
        *(TableColumn("gap out"), TableColumn("gap back"), TableColumn("note", wraps=True)),
    )
    rows = [
        (
            *(str(drill.id), f"{duration(drill.age_s)} ago", drill.who, pair.pair, pair.path),
            *(
                text(pair.state, _DRILL_STYLES.get(pair.state)),
                format_gap(pair.gap_s),
                format_gap(pair.gap_back_s),
                pair.reason,
            ),
        )
        for drill in views
        for pair in drill.pairs
    ]
    table(console, columns, rows, "no drills since this controller started; start one with `vagusctl drill`")
    for drill in views:
        if drill.outcome:
            console.print(text(f"drill {drill.id} {drill.outcome}", Severity.WARNING))


def _describe_last_drill(name: str, last: LastDrill, at: float) -> str:
    """Describe a pair's last drill (a rehearsed failover).

    `at` is the current Unix time on the controller, whose clock may differ from this machine's.
    """
    when = f" {duration(max((at or time.time()) - last.at, 0))} ago" if last.at else ""
    return f"{name}: last drill{when}: {'ok' if last.ok else 'aborted'}: {last.words}"


def format_gap(seconds: float | None) -> str:
    return ABSENT if seconds is None else f"{seconds * 1000:.0f} ms" if seconds else "none"


def print_checks(console: Console, views: Sequence[CheckView]) -> None:
    columns = (TableColumn("check"), TableColumn("result"), TableColumn("now", wraps=True))
    rows = [(check.what, "" if check.result == "info" else check.result, check.text) for check in views]
    table(console, columns, rows, "no checks")


def print_why(console: Console, view: WhyView) -> None:
    print_verdicts(console, view.verdicts, "no findings")
    for incident in view.incidents:
        console.print(text(f"incident {incident.id}: {incident.title}", incident.severity))
        for line in cause_lines(incident):
            console.print(text(f"  {line}"))
        if incident.rescued:
            console.print(text(f"  {rescued_packets(incident.rescued)}"))
    if view.pairs:
        print_links(console, view.pairs)
        print_copies(console, view.pairs)
    for pair in view.pairs:
        if pair.drill is not None:
            severity = None if pair.drill.ok else Severity.WARNING
            console.print(text(_describe_last_drill(pair.name, pair.drill, view.at), severity))
    if view.checks:
        print_checks(console, view.checks)
    console.print("decisions:")
    print_ledger(console, view.ledger)
    console.print("events:")
    print_events(console, view.events)


def cause_lines(incident: IncidentView) -> list[str]:
    """Return lines that explain the incident's cause and list what is still unknown."""
    return [f"why: {incident.why}"] * bool(incident.why) + [f"unknown: {doubt}" for doubt in incident.doubts]


def event_line(entry: EventEntry) -> Text:
    return text(f"{format_time(entry.at)} UTC {entry.subject} {entry.kind}: {entry.text}", entry.severity)


def ledger_line(entry: LedgerEntry) -> Text:
    outcome = f" ({entry.outcome})" if entry.outcome else ""
    return text(f"{format_time(entry.at)} UTC {entry.who}: {entry.action} {entry.subject}: {entry.reason}{outcome}")


def fleet_line(fleet: FleetView) -> Text:
    return text(f"{format_time(fleet.at)} UTC {fleet.summary}", fleet.severity)
