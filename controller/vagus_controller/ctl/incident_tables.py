"""Renders incidents and notification channels for a terminal."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.fault_lines import incident_faults, print_faults
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import (
    NO_ACTION,
    bullets,
    explain,
    heading,
    hint,
    print_doubts,
    print_wrapped,
    verb,
    with_stop,
)
from vagus_controller.ctl.ratings import state_label
from vagus_controller.ctl.site_summary import should_shorten
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.tables import ABSENT, duration, empty_message, format_time, table
from vagus_controller.models.phrases import count, join_and, rescued_packets, sentence
from vagus_controller.models.records import IncidentView, OccurrenceView, PhaseView, Severity, rank
from vagus_controller.models.views import ChannelView, FaultView
from vagus_faults.check_names import CHECK_PREFIX, named

_MAX_OCCURRENCES: Final = 5
_MAX_PHASES: Final = 12


def print_incidents(
    console: Console,
    views: Sequence[IncidentView],
    about: str | None = None,
    *,
    every: bool = False,
    max_rows: int | None = None,
) -> None:
    """Print a list of incidents. `every` is whether closed incidents were requested too.

    With `max_rows`, a long list is shortened: nodes with the same fault share a row, and the worst rows come first.
    """
    if not views:
        print_wrapped(
            console, empty_message("There are no incidents" if every else "There are no open incidents", about)
        )
        return
    if still_open := sorted((view for view in views if view.state == "open"), key=lambda view: -rank(view.severity)):
        number, worst = len(still_open), still_open[0]
        advice = f"To see what to do, run `sudo vagusctl incident {worst.id}`."
        explain(console, f"{count(number, 'incident')} {verb(number, 'is', 'are')} open.", worst.severity, advice)
    else:
        print_wrapped(console, "All of these incidents are closed.", Severity.OK)
    console.print()
    columns = (
        *(TableColumn("id"), TableColumn("state"), TableColumn("started (UTC)", 1), TableColumn("lasted", 2)),
        TableColumn("what", wraps=True),
    )
    parts = _fold_merged(views)
    views = [view for view in views if view.id in parts]
    groups = [[view] for view in views]
    if max_rows is not None and should_shorten(console, len(views)):
        groups = _by_fault(views)[:max_rows]
    rows = []
    for view, *same in groups:
        more = f"; the same in {count(len(same), 'more incident')}" if same else ""
        what = f"{view.title}{more}" if same else _describe(view)
        if merged := parts[view.id]:
            what = f"{with_stop(what)} It includes incident{'s' if merged[1:] else ''} {join_and(map(str, merged))}."
        rows.append((str(view.id), _state_cell(view), format_time(_start(view)), _open_for(view), what))
    table(console, columns, rows, "")
    if len(rows) < len(views):
        hint(console, "To list every incident, add --verbose.")


def _fold_merged(views: Sequence[IncidentView]) -> dict[int, list[int]]:
    """Map each incident that gets a row to the listed incidents that were merged into it."""
    into = {view.id: view.merged_into for view in views}
    parts: dict[int, list[int]] = {}
    for number in sorted(into):
        chain = [number]
        while (taker := into[chain[-1]]) is not None and taker in into and taker not in chain:
            chain.append(taker)
        parts.setdefault(chain[-1], []).extend(chain[:-1][:1])
    return parts


def _by_fault(views: Sequence[IncidentView]) -> list[list[IncidentView]]:
    """Group the incidents in which nodes have the same fault, worst first."""
    groups = defaultdict(list)
    for view in sorted(views, key=lambda view: -rank(view.severity)):
        cause, name = view.cause, next((each.name for each in view.troubles if each.is_cause), "")
        same = (cause.kind, cause.state, cause.path, name, view.severity, bool(view.acknowledged_by))
        groups[same if cause.scope == "node" else view.id].append(view)
    return list(groups.values())


def print_incident(
    console: Console, view: IncidentView, faults: Sequence[FaultView] = (), *, verbose: bool = False
) -> None:
    """Print an incident. The advice comes from the fleet's current `faults`. `verbose` adds findings and timeline."""
    is_open = view.state == "open"
    machine = incident_faults(view)
    # If a machine's fault is the cause, its details replace the explanation and the fleet's advice.
    is_about_machine = any(trouble.title and trouble.is_cause for trouble in view.troubles)
    is_in_title = bool(machine) and machine[0].headline.lower() == with_stop(view.title).lower()
    # The title of a recurring fault adds the count.
    is_in_title |= view.recurring and is_about_machine and len(machine) == 1
    cause = machine.pop(0).details if is_in_title else ()
    if cause or machine:
        faults = [fault for fault in faults if fault.kind not in ("machine", "incident")]
    explain(
        console,
        with_stop(f"Incident {view.id}{'' if is_open else ' is closed'}: {view.title}"),
        view.severity if is_open else None,
        _describe_phases(view),
        *(_describe_dormant(view) if _is_dormant(view) else ()),
        *cause,
        *(_advice(view, faults) if is_open else [NO_ACTION * (not view.advice)]),
        sentence(view.did),
        view.repair,
        sentence(rescued_packets(view.rescued)) if view.rescued else "",
        _describe_times(view, has_start=is_open and is_about_machine),
        _describe_owner(view),
    )
    if machine:
        console.print()
        print_faults(console, machine)
    if len(view.occurrences) > 1:
        _print_occurrences(console, view, every=verbose)
    bullets(console, "Notes", [f"{note.who} wrote on {format_time(note.at)}: {note.text}" for note in view.notes])
    adds_to_title = view.why.lower() not in ("", with_stop(view.title).lower())
    if adds_to_title and not (is_about_machine and all(trouble.title for trouble in view.troubles)):
        heading(console, "Cause")
        print_wrapped(console, view.why)
    print_doubts(console, view.doubts)
    if view.not_notified:
        heading(console, "Notifications")
        print_wrapped(console, " ".join(view.not_notified))
    if verbose:
        _print_findings(console, view)
        _print_steps(console, view)
    else:
        hint(console, "Add --verbose to see the findings and the timeline.")


def _is_dormant(view: IncidentView) -> bool:
    return view.state == "open" and view.recurring and all(trouble.over for trouble in view.troubles)


def _describe_dormant(view: IncidentView) -> tuple[str, str]:
    return "The last occurrence has ended, but the fault keeps returning, so the incident stays open.", view.advice


def _phases(occurrence: OccurrenceView) -> str:
    parts = [f"{each.label} {_lasted(each)}" for each in occurrence.phases]
    return ", ".join(parts if len(parts) <= _MAX_PHASES else ["…", *parts[-_MAX_PHASES:]])


def _describe_phases(view: IncidentView) -> str:
    if not (view.occurrences and (phases := _phases(view.occurrences[-1]))):
        return ""
    return f"{'Phases of the latest occurrence' if view.occurrences[1:] else 'Phases'}: {phases}."


def _lasted(part: OccurrenceView | PhaseView) -> str:
    return duration(max(part.lasted_s, 1.0)) + (" so far" if part.ongoing else "")


def _print_occurrences(console: Console, view: IncidentView, *, every: bool) -> None:
    shown = view.occurrences if every else view.occurrences[-_MAX_OCCURRENCES:]
    heading(console, f"Latest {len(shown)} of {view.times} occurrences" if len(shown) < view.times else "Occurrences")
    columns = [TableColumn("began (UTC)"), TableColumn("lasted"), TableColumn("severity")]
    if any(map(_describe_occurrence, shown)):
        columns.append(TableColumn("what happened", wraps=True))
    rows = [
        (format_time(each.at), _lasted(each), text(each.severity.value, each.severity), _describe_occurrence(each))
        for each in reversed(shown)
    ]
    table(console, columns, [row[: len(columns)] for row in rows], "")


def _describe_occurrence(occurrence: OccurrenceView) -> str:
    phases, who = _phases(occurrence), occurrence.acknowledged_by
    parts = (occurrence.title, phases, occurrence.did, who and f"acknowledged by {who}")
    return "; ".join(filter(None, parts))


def _advice(view: IncidentView, faults: Sequence[FaultView]) -> list[str]:
    if _is_dormant(view):
        return []
    return [fault.advice for fault in faults if fault.incident == view.id and fault.advice]


def _describe(view: IncidentView) -> str:
    # If pairs cannot fail over, `did` would repeat the title.
    is_stuck = any(trouble.state == "stuck" and not trouble.over for trouble in view.troubles)
    did = "" if is_stuck else view.did
    if did and view.state == "open" and all(trouble.over for trouble in view.troubles):
        # The title now announces the recovery, which came after the moves.
        did = f"during the incident, {did}"
    summary, owner = (
        "; ".join(filter(None, (view.title, "the last occurrence has ended" if _is_dormant(view) else "", did))),
        _describe_owner(view),
    )
    return f"{with_stop(summary)} {owner}" if owner else summary


def _describe_times(view: IncidentView, *, has_start: bool) -> str:
    """`has_start` is whether the lines of the cause already say when it began."""
    lasted = f"{'has lasted' if view.state == 'open' else 'lasted'} {_open_for(view)}"
    if len(view.occurrences) > 1:
        return f"It began on {format_time(_start(view))} UTC, and {lasted} on and off."
    reopened = f" It has reopened {count(view.reopened, 'time')}." if view.reopened else ""
    return reopened.lstrip() if has_start else f"It began on {format_time(_start(view))} UTC, and {lasted}.{reopened}"


def _describe_owner(view: IncidentView) -> str:
    if view.merged_into is not None:
        return f"It is now part of incident {view.merged_into}."
    if view.resolved_by:
        return f"Resolved by {view.resolved_by}: {view.resolution}"
    return view.acknowledged_by and f"Acknowledged by {view.acknowledged_by}."


def _print_findings(console: Console, view: IncidentView) -> None:
    heading(console, "Findings")
    columns = (
        *(TableColumn("what"), TableColumn("state"), TableColumn("for", 2), TableColumn("due to", 1)),
        TableColumn("reason", wraps=True),
    )
    rows = [
        (
            named(trouble.name) if trouble.name.startswith(CHECK_PREFIX) else f"{trouble.kind} {trouble.subject}",
            text("over") if trouble.over else text(state_label(trouble.state), trouble.severity),
            duration(trouble.since_s if trouble.lasted_s is None else trouble.lasted_s),
            "(the cause)" if trouble.is_cause else trouble.because or ABSENT,
            trouble.title or trouble.reason,
        )
        for trouble in view.troubles
    ]
    table(console, columns, rows, "All findings have cleared.")
    if view.troubles_total > len(view.troubles):
        print_wrapped(console, f"{view.troubles_total - len(view.troubles)} more are not listed.")


def _print_steps(console: Console, view: IncidentView) -> None:
    heading(console, "Timeline")
    rows = []
    for step in view.timeline:
        subject = f"{step.subject}: " if step.kind in ("verdict", "action") and step.subject else ""
        rows.append((format_time(step.at), text(f"{subject}{step.text}", step.severity)))
    table(console, (TableColumn("when (UTC)"), TableColumn("what happened", wraps=True)), rows, "It is empty.")


def incident_line(view: IncidentView) -> Text:
    state = "" if view.state == "open" else f", {view.state}"
    return text(
        f"{format_time(view.ended_at or _start(view))} UTC incident {view.id}{state}: {view.title}",
        view.severity,
    )


def print_channels(console: Console, views: Sequence[ChannelView]) -> None:
    if failing := [channel.name for channel in views if channel.state == "fails"]:
        advice = f"Check the URL and the service, then run `sudo vagusctl notify test {failing[0]}`."
        explain(
            console,
            f"The latest delivery to {join_and(failing)} has failed, for all or some recipients.",
            Severity.CRITICAL,
            advice,
        )
        console.print()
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
    table(
        console,
        columns,
        rows,
        "There are no channels, so nobody is notified. To add one, run `sudo vagusctl notify add NAME`.",
    )


def _start(view: IncidentView) -> float:
    """In the records of releases before 0.10, the cause can begin before `at`."""
    return min(view.at, view.began_at or view.at)


def _open_for(view: IncidentView) -> str:
    return duration(view.at - _start(view) + view.duration_s)


def _state_cell(view: IncidentView) -> Text:
    return text(view.severity.value if view.state == "open" else f"{view.state}, was {view.worst.value}", view.severity)
