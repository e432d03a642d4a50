"""Renders moves, plans and drills."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import NO_ACTION, bullets, explain, print_wrapped, with_stop
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.tables import ABSENT, duration, table
from vagus_controller.models.phrases import count, path_label, path_name, sentence
from vagus_controller.models.records import DrillView, LedgerEntry, PlanView, Severity
from vagus_controller.models.views import FleetView

# The label and colour for each state of a plan, of one of its moves, or of a pair in a drill.
_STATES: Final[dict[str, tuple[str, Severity | None]]] = {
    "dry run": ("dry run", Severity.INFO),
    "under way": ("running", Severity.INFO),
    "done": ("done", Severity.OK),
    "stopped": ("stopped", Severity.WARNING),
    "waits": ("waiting", None),
    "not begun": ("not started", None),
    "on trial": ("being tested", Severity.INFO),
    "confirmed": ("moved", Severity.OK),
    "rolled back": ("rolled back", Severity.WARNING),
    "refused": ("refused", Severity.WARNING),
    "taken out": ("superseded", None),
    "out": ("failing over", Severity.INFO),
    "back": ("moving back", Severity.INFO),
    "ok": ("passed", Severity.OK),
    "aborted": ("failed", Severity.WARNING),
    "skipped": ("skipped", Severity.WARNING),
}


def print_move(console: Console, entry: LedgerEntry, held_on: str = "") -> None:
    """Confirm a command that moves one pair. `held_on` is the path that a switchover named."""
    pair, destination = entry.subject, f" to {path_name(held_on)}" if held_on else ""
    explain(
        console,
        f"vagus has accepted the {entry.action} of {pair}{destination}.",
        None,
        held_on and f"Automatic failback is off for this pair until you run `sudo vagusctl failback {pair}`.",
        f"To see the result, run `sudo vagusctl why {pair}`.",
    )


def print_plan(console: Console, view: PlanView) -> None:
    if view.state == "done" and not view.stages:
        print_wrapped(console, "Nothing has to move, because none of these pairs is on a backup.", Severity.OK)
        return
    _print_plan_state(console, view)
    columns = (
        *(TableColumn("stage", 2), TableColumn("pair"), TableColumn("from", 1), TableColumn("to")),
        *(TableColumn("state"), TableColumn("note", wraps=True)),
    )
    rows = [
        (
            str(number) if step is stage.steps[0] else "",
            step.pair,
            path_label(step.was),
            path_label(step.path),
            _state(step.state),
            step.reason,
        )
        for number, stage in enumerate(view.stages, 1)
        for step in stage.steps
    ]
    if rows:
        console.print()
        table(console, columns, rows, "")
    bullets(console, "Blocked by", view.stops)
    bullets(console, "Nothing to do for", view.skipped)
    if view.state == "dry run":
        bullets(console, "Checked before and after each move", view.checks)


def print_plans(console: Console, views: Sequence[PlanView], *, verbose: bool = False) -> None:
    has_drills = any(view.drill for view in views)
    views = [view for view in views if not view.drill]
    if not views:
        only_drills = "Only drills have moved traffic recently. To see them, run `sudo vagusctl drills`."
        print_wrapped(
            console, only_drills if has_drills else "No traffic has been moved since this controller started."
        )
        return
    if running := [view for view in views if view.state == "under way"]:
        for view in running:
            print_wrapped(console, f"Plan {view.id}, the {view.what}, is running.", Severity.INFO)
    elif views[0].state == "stopped":
        _print_plan_state(console, views[0])
    else:
        print_wrapped(console, "No plan is running. A plan is a set of moves that belong together. Recent plans:")
    console.print()
    columns = (
        *(TableColumn("plan"), TableColumn("started", 1), TableColumn("by", 2), TableColumn("state")),
        *(TableColumn("pairs"), TableColumn("what", wraps=True)),
    )
    rows = []
    for view in views:
        steps = [step for stage in view.stages for step in stage.steps]
        confirmed = sum(step.state == "confirmed" for step in steps)
        moved = str(len(steps)) if view.state == "done" else f"{confirmed} of {len(steps)}"
        notes = (
            view.what,
            view.outcome and f"Stopped {view.outcome}",
            f"Reason: {view.reason}" if verbose and view.reason else "",
        )
        started = f"{duration(view.age_s)} ago"
        rows.append((str(view.id), started, view.who, _state(view.state), moved, ". ".join(filter(None, notes))))
    table(console, columns, rows, "")


def _print_plan_state(console: Console, view: PlanView) -> None:
    name, severity = f"Plan {view.id}, the {view.what},", _STATES[view.state][1]
    if view.state == "dry run":
        advice = "The move is blocked." if view.stops else "To start the move, repeat the command without --dry-run."
        explain(console, f"This is a dry run of the {view.what}. Nothing has moved.", severity, advice)
    elif view.state == "under way":
        explain(console, f"{name} is running.", severity, "To follow it, run `sudo vagusctl plans`.")
    elif view.state == "done":
        print_wrapped(console, f"{name} is done.", severity)
    else:
        print_wrapped(console, with_stop(f"{name} stopped {view.outcome}".rstrip()), severity)


def print_last_drills(console: Console, fleet: FleetView) -> None:
    """Print each pair's last result, which is all that release 0.8 and earlier ones have saved of their drills."""
    results = [(pair.name, pair.drill) for pair in fleet.pairs if pair.drill is not None]
    if fleet.monitor_only:
        print_wrapped(console, "This fleet only monitors, so it has no failover to test.")
    elif not results:
        print_wrapped(
            console,
            "There has been no drill yet. A drill moves a pair to its backup and back, as a test. To start one, run "
            "`sudo vagusctl drill PAIR`.",
        )
    else:
        print_wrapped(console, "The last drill of each pair:")
        columns = (*map(TableColumn, ("pair", "ended", "state", "longest gap")), TableColumn("note", wraps=True))
        rows = [
            (
                name,
                f"{duration(max(fleet.at - last.at, 0.0))} ago" if last.at else ABSENT,
                _state("ok" if last.ok else "aborted"),
                _format_gap(last.gap_s),
                "" if last.ok else last.words,
            )
            for name, last in results
        ]
        table(console, columns, rows, "")


def print_drills(console: Console, views: Sequence[DrillView]) -> None:
    """Print the state of the newest drill, and a table of all drills. `views` must not be empty."""
    print_drill_state(console, views[0])
    console.print()
    columns = (
        *(TableColumn("drill"), TableColumn("started", 2), TableColumn("by", 4), TableColumn("pair")),
        *(TableColumn("path", 3), TableColumn("state"), TableColumn("failover gap"), TableColumn("failback gap")),
        TableColumn("note", wraps=True),
    )
    rows = [
        (
            *(
                str(drill.id),
                f"{duration(drill.age_s)} ago",
                drill.who,
                pair.pair,
                path_label(pair.path),
                _state(pair.state),
            ),
            *(_format_gap(pair.gap_s), _format_gap(pair.gap_back_s), "" if pair.state == "ok" else pair.reason),
        )
        for drill in views
        for pair in drill.pairs
    ]
    table(console, columns, rows, "")
    for drill in views[1:]:
        if drill.outcome:
            print_wrapped(console, with_stop(f"Drill {drill.id} {drill.outcome}"), Severity.WARNING)


def print_drill_state(console: Console, drill: DrillView) -> None:
    passed, total = sum(pair.state == "ok" for pair in drill.pairs), count(len(drill.pairs), "pair")
    if drill.state == "under way":
        following = "vagus moves each pair to the backup and back. To follow it, run `sudo vagusctl drills`."
        explain(console, f"Drill {drill.id} is running, and has tested {passed} of {total}.", Severity.INFO, following)
    elif failed := next((pair for pair in drill.pairs if pair.state != "ok"), None):
        explain(
            console,
            f"Drill {drill.id} passed for only {passed} of {total}.",
            Severity.WARNING,
            sentence(f"it {drill.outcome}") if drill.outcome else "",
            f"To see the state of the first other pair, run `sudo vagusctl why {failed.pair}`.",
        )
    else:
        gaps = [gap for pair in drill.pairs for gap in (pair.gap_s, pair.gap_back_s) if gap is not None]
        longest = f"Traffic was interrupted for at most {_format_gap(max(gaps))}. " if any(gaps) else ""
        explain(console, f"Drill {drill.id} passed for {total}.", Severity.OK, longest + NO_ACTION)


def _state(state: str) -> Text:
    return text(*_STATES.get(state, (state, None)))


def _format_gap(seconds: float | None) -> str:
    return ABSENT if seconds is None else f"{seconds * 1000:.0f} ms" if seconds else "none"
