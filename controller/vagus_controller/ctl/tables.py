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
from vagus_controller.ctl.grid import Column
from vagus_controller.models import durations
from vagus_controller.models.hours import with_zone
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
from vagus_controller.views.severity import current_system, path_severity
from vagus_protocol.metrics import SENSORS, Sensor

_STYLES: Final = {
    Severity.OK: "green",
    Severity.INFO: "blue",
    Severity.WARNING: "yellow",
    Severity.CRITICAL: "bold red",
    Severity.UNKNOWN: "magenta",
}
ABSENT: Final = "-"


def text(value: str, severity: Severity | None = None) -> Text:
    clean = "".join(letter if letter.isprintable() else "\ufffd" for letter in value)
    return Text(clean, style=_STYLES[severity] if severity is not None else "")


def duration(seconds: float | None) -> str:
    return ABSENT if seconds is None else durations.duration(seconds)


def percent(share: float | None) -> str:
    return ABSENT if share is None else f"{share * 100:.0f} %"


def _size(value: float) -> str:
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


def relaying(node: NodeView) -> list[str]:
    """Return one phrase for each path on which the node relays traffic."""
    return [
        f"relays {len(each.pairs)} pair{'' if len(each.pairs) == 1 else 's'} on {each.path}"
        + ("" if each.bps is None or each.bytes is None else f": {_size(each.bps)}/s, {_size(each.bytes)} in total")
        for each in node.relaying
        if each.pairs
    ]


def relays(console: Console, found: Sequence[NodeView]) -> None:
    for node in found:
        for words in relaying(node):
            console.print(text(f"{node.name} {words}"))


def moment(at: float) -> str:
    """Format a Unix time in UTC, as the controller does everywhere, because a fleet spans time zones."""
    try:
        return time.strftime("%m-%d %H:%M:%S", time.gmtime(at))
    except (OverflowError, ValueError, OSError):
        return ABSENT


def table(console: Console, columns: Sequence[Column], rows: Iterable[Sequence[Text | str]], empty: str) -> None:
    """Print a table, or `empty` if there are no rows. Each row has a cell for every column, shown or not."""
    cells = [[text(cell) if isinstance(cell, str) else cell for cell in row] for row in rows]
    grid.table(console, columns, cells, text(empty))


_URGENT: Final = (Severity.WARNING, Severity.CRITICAL)


def status(console: Console, fleet: FleetView) -> None:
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
        words = f"{_covers(pause)} paused by {pause.who} ({pause.reason or 'no reason given'})"
        left = f"{duration(pause.expires_s)} left, `vagusctl resume {pause.id}` ends it"
        console.print(text(f"{words}: {left}", Severity.WARNING))
    for window in fleet.windows:
        words = f"{_covers(window)} in maintenance ({window.reason or 'no reason given'}): {with_zone(window.at)}"
        console.print(text(words, Severity.WARNING))
    troubled: list[VerdictView] = [fleet.observer, fleet.quorum.verdict]
    for node in fleet.nodes:
        troubled += node.verdicts
    troubled += [
        replace(path.verdict, severity=path_severity(pair, path)) for pair in fleet.pairs for path in pair.paths
    ]
    verdicts(
        console,
        [each for each in troubled if each.severity in _URGENT],
        "nothing needs attention",
        evidence=False,
    )
    moved = [pair for pair in fleet.pairs if pair.origin != "default" or pair.status != "settled"]
    if moved:
        console.print(text("pairs that are not on their primary path, or are waiting:"))
        links(console, moved, told=True)


def _covers(held: PauseView | WindowView) -> str:
    return f"{held.scope} {held.target}".strip()


def verdicts(console: Console, found: Sequence[VerdictView], empty: str, *, evidence: bool = True) -> None:
    columns = (Column("what"), Column("state"), Column("for", 1), Column("reason", wraps=True))
    rows = [
        (
            f"{each.kind} {each.subject}",
            text(each.state, each.severity),
            duration(each.since_s),
            _reason(each) if evidence else each.reason,
        )
        for each in found
    ]
    table(console, columns, rows, empty)


def _reason(verdict: VerdictView) -> str:
    return "; ".join((verdict.reason, *verdict.evidence[:4]))


def nodes(console: Console, found: Sequence[NodeView]) -> None:
    sensors = [each for each in SENSORS if any(each.name in _readings(node) for node in found)]
    columns = (
        *(Column("node"), Column("site", 2), Column("state"), Column("heard", 1), Column("load")),
        *(Column("memory", 3), Column("disk", 4), Column("temp", 5)),
        *(Column(each.name.replace("_", " "), 6) for each in sensors),
        *(Column("version", 7), Column("note", wraps=True)),
    )
    table(console, columns, (_node_row(node, sensors) for node in found), "no node has reported yet")
    relays(console, found)


def _readings(node: NodeView) -> dict[str, float]:
    system = current_system(node)
    return system.sensors if system is not None else {}


def _node_row(node: NodeView, sensors: Sequence[Sensor]) -> tuple[Text | str, ...]:
    system = current_system(node)
    load = memory = disk = temperature = ABSENT
    if system is not None:
        load = f"{system.load1:.1f}/{system.cores}"
        if system.memory_bytes and system.memory_available_bytes is not None:
            memory = percent(1 - system.memory_available_bytes / system.memory_bytes)
        if system.disks:
            disk = percent(max(each.used for each in system.disks))
        if system.temperature_c is not None:
            temperature = f"{system.temperature_c:.0f} °C"
    notes = [verdict.reason for verdict in node.verdicts if verdict.severity is not Severity.OK]
    notes += [f"drift: {each}" for each in node.drift]
    return (
        *(node.name, node.site, text(node.liveness.state, node.liveness.severity), duration(node.report_age_s)),
        *(text(load, node.load.severity), memory, disk, temperature),
        *(ABSENT if (value := _readings(node).get(each.name)) is None else each.show(value) for each in sensors),
        *(node.version, "; ".join(notes)),
    )


def links(console: Console, found: Sequence[PairView], *, told: bool = False) -> None:
    """Print the table of links, followed by one line of explanation per problem.

    `told` is true if the warnings and critical verdicts were already printed, so that they are skipped here.
    """
    columns = (
        *(Column("pair"), Column("path"), Column("state"), Column("transport"), Column("rtt", 1), Column("loss", 2)),
        *(Column("standby", 3), Column("traffic"), Column("status")),
    )
    rows = [_link_row(pair, path) for pair in found for path in pair.paths]
    table(console, columns, rows, "no pairs yet: no two nodes have each other as peers")
    for pair in found:
        if pair.reason and (pair.status, pair.origin) != ("settled", "default"):
            console.print(text(f"{pair.name}: {pair.reason}"))
        for path in pair.paths:
            if path.verdict.severity in _URGENT and told:
                continue
            if path.verdict.severity is not Severity.OK:
                console.print(text(f"{path.verdict.subject} {path.verdict.state}: {path.verdict.reason}"))
            elif path.unproven:
                console.print(text(f"{path.verdict.subject} is not proven: {path.unproven}"))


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
        *(duration(slower(path, "rtt_s")), percent(slower(path, "loss_10s"))),
        "proven" if path.proven else text("not proven", Severity.WARNING),
        traffic,
        status if pair.assigned == path.path else "",
    )


def slower(path: PathView, field: str) -> float | None:
    """Return the higher of both ends' values for a link measurement, or None if there is none."""
    links = [end.link for end in path.ends if end.link is not None]
    # A dead link has no round-trip time, although its agents still report the last one.
    if field == "rtt_s" and any(link.state == "down" for link in links):
        return None
    values = [getattr(link, field) for link in links]
    return max((value for value in values if value is not None), default=None)


def quorum(console: Console, found: QuorumView) -> None:
    console.print(text(f"{found.verdict.state}: {_reason(found.verdict)}", found.verdict.severity))
    margin = "unknown" if found.margin is None else str(found.margin)
    console.print(
        text(
            f"{found.answering} of {found.voters} voters answer, {margin} more may fail; "
            f"leader {found.leader or 'none'}, term {ABSENT if found.term is None else found.term}, "
            f"{found.leader_changes_1h} leader changes in the last hour"
        )
    )
    columns = (
        *(Column("member"), Column("answers"), Column("read"), Column("term", 1), Column("applied", 3)),
        *(Column("heard", 2), Column("note", wraps=True)),
    )
    rows: list[tuple[str, ...]] = []
    for member in found.members:
        etcd = member.etcd
        if etcd is None:
            rows.append((member.node, ABSENT, ABSENT, ABSENT, ABSENT, duration(member.age_s), "no report yet"))
            continue
        notes = [
            each for each in (etcd.reason, etcd.read_error, *etcd.alarms, "learner" if etcd.learner else "") if each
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


def nothing(words: str, about: str | None) -> str:
    """Return the message for an empty table. With a name filter, add a hint, since a typo gives the same result."""
    return f"{words} about {about}; `vagusctl nodes` and `links` list the names" if about else words


def events(console: Console, found: Sequence[EventEntry], about: str | None = None) -> None:
    columns = (Column("id", 2), Column("when (UTC)"), Column("subject"), Column("kind", 1), Column("what", wraps=True))
    rows = [(str(each.id), moment(each.at), each.subject, each.kind, text(each.text, each.severity)) for each in found]
    table(console, columns, rows, "no events yet" if about is None else nothing("no events", about))


def ledger(console: Console, found: Sequence[LedgerEntry]) -> None:
    columns = (
        *(Column("id", 2), Column("when (UTC)"), Column("who", 1), Column("action"), Column("subject")),
        *(Column("reason", wraps=True), Column("outcome")),
    )
    rows = [
        (
            *(str(each.id), moment(each.at), each.who, each.action, each.subject),
            *("; ".join((each.reason, *each.evidence)), each.outcome),
        )
        for each in found
    ]
    table(console, columns, rows, "no decisions yet")


def pauses(console: Console, found: Sequence[PauseView]) -> None:
    columns = (Column("pause"), Column("of"), Column("ends in"), Column("who", 1), Column("reason", wraps=True))
    rows = [
        (str(each.id), f"{each.scope} {each.target}".strip(), duration(each.expires_s), each.who, each.reason)
        for each in found
    ]
    table(console, columns, rows, "no pauses")


def windows(console: Console, found: Sequence[WindowView]) -> None:
    columns = (
        *(Column("id", 1), Column("window (default UTC)"), Column("of"), Column("state")),
        Column("reason", wraps=True),
    )
    rows = [
        (
            *("file" if each.id is None else str(each.id), each.at, _covers(each)),
            *(text("open", Severity.WARNING) if each.open else "closed", each.reason),
        )
        for each in found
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


def plan(console: Console, found: PlanView) -> None:
    """Print one plan: what it does, its stages, its checks and what blocks it."""
    number = f"plan {found.id}, " if found.id else ""
    console.print(text(f"{number}{found.state}: {found.what} ({found.reason})", _PLAN_STYLES[found.state]))
    if found.outcome:
        console.print(text(f"stopped {found.outcome}", Severity.WARNING))
    columns = (
        *(Column("stage"), Column("pair"), Column("from", 1), Column("to"), Column("state")),
        Column("note", wraps=True),
    )
    rows = [
        (
            *(str(number) if step is stage.steps[0] else "", step.pair, step.was, step.path),
            *(text(step.state, _STEP_STYLES.get(step.state)), step.reason),
        )
        for number, stage in enumerate(found.stages, 1)
        for step in stage.steps
    ]
    table(console, columns, rows, "no pair")
    for title, lines in (
        ("checked before and after:", found.checks),
        ("blocked by:", found.stops),
        ("nothing to do for:", found.skipped),
    ):
        if lines:
            console.print(title)
            for line in lines:
                console.print(text(f"  {line}"))


def plans(console: Console, found: Sequence[PlanView]) -> None:
    columns = (
        *(Column("plan"), Column("started"), Column("who", 2), Column("what", wraps=True), Column("state")),
        *(Column("pairs"), Column("reason", 1, wraps=True), Column("note", wraps=True)),
    )
    rows = []
    for each in found:
        steps = [step for stage in each.stages for step in stage.steps]
        done = sum(step.state == "confirmed" for step in steps)
        state = text(each.state, _PLAN_STYLES[each.state])
        began = f"{duration(each.age_s)} ago"
        rows.append(
            (str(each.id), began, each.who, each.what, state, f"{done} of {len(steps)}", each.reason, each.outcome)
        )
    table(console, columns, rows, "no plans yet")


_DRILL_STYLES: Final = {"ok": Severity.OK, "aborted": Severity.WARNING, "skipped": Severity.WARNING}


def drills(console: Console, found: Sequence[DrillView]) -> None:
    columns = (
        *(Column("drill"), Column("started", 1), Column("who", 3), Column("pair"), Column("by", 2), Column("state")),
        *(Column("gap out"), Column("gap back"), Column("note", wraps=True)),
    )
    rows = [
        (
            *(str(each.id), f"{duration(each.age_s)} ago", each.who, one.pair, one.path),
            *(text(one.state, _DRILL_STYLES.get(one.state)), gap(one.gap_s), gap(one.gap_back_s), one.reason),
        )
        for each in found
        for one in each.pairs
    ]
    table(console, columns, rows, "no drills since this controller started; start one with `vagusctl drill`")
    for each in found:
        if each.outcome:
            console.print(text(f"drill {each.id} {each.outcome}", Severity.WARNING))


def _last_drill(name: str, last: LastDrill, at: float) -> str:
    """Describe a pair's last drill. `at` is the controller's time, which may differ from this machine's."""
    when = f" {duration(max((at or time.time()) - last.at, 0))} ago" if last.at else ""
    return f"{name}: last drill{when}: {'ok' if last.ok else 'aborted'}: {last.words}"


def gap(seconds: float | None) -> str:
    return ABSENT if seconds is None else f"{seconds * 1000:.0f} ms" if seconds else "none"


def checks(console: Console, found: Sequence[CheckView]) -> None:
    columns = (Column("check"), Column("result"), Column("now", wraps=True))
    rows = [(each.what, "" if each.result == "info" else each.result, each.text) for each in found]
    table(console, columns, rows, "no checks")


def why(console: Console, found: WhyView) -> None:
    verdicts(console, found.verdicts, "no findings")
    for incident in found.incidents:
        console.print(text(f"incident {incident.id}: {incident.title}", incident.severity))
        for line in causes(incident):
            console.print(text(f"  {line}"))
    if found.pairs:
        links(console, found.pairs)
    for pair in found.pairs:
        if pair.drill is not None:
            severity = None if pair.drill.ok else Severity.WARNING
            console.print(text(_last_drill(pair.name, pair.drill, found.at), severity))
    if found.checks:
        checks(console, found.checks)
    console.print("decisions:")
    ledger(console, found.ledger)
    console.print("events:")
    events(console, found.events)


def causes(incident: IncidentView) -> list[str]:
    """Return lines that explain the incident's cause and list what is still unknown."""
    return [f"why: {incident.why}"] * bool(incident.why) + [f"unknown: {doubt}" for doubt in incident.doubts]


def event_line(entry: EventEntry) -> Text:
    return text(f"{moment(entry.at)} UTC {entry.subject} {entry.kind}: {entry.text}", entry.severity)


def ledger_line(entry: LedgerEntry) -> Text:
    outcome = f" ({entry.outcome})" if entry.outcome else ""
    return text(f"{moment(entry.at)} UTC {entry.who}: {entry.action} {entry.subject}: {entry.reason}{outcome}")


def fleet_line(fleet: FleetView) -> Text:
    return text(f"{moment(fleet.at)} UTC {fleet.summary}", fleet.severity)
