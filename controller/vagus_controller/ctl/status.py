"""Renders `vagusctl status`, and the overview of the fleet that other commands share."""

from __future__ import annotations

import shlex
from typing import Final

from msgspec.structs import replace
from rich.console import Console

from vagus_controller.ctl.fault_lines import fleet_faults, print_faults
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import NO_ACTION, explain, heading, hint, print_wrapped, with_stop
from vagus_controller.ctl.site_summary import MAX_ROWS, should_shorten
from vagus_controller.ctl.tables import duration, format_time, print_links, print_verdicts, table
from vagus_controller.models.guide import GuideView
from vagus_controller.models.hours import with_zone
from vagus_controller.models.phrases import count, limit_lines
from vagus_controller.models.records import PauseView, Severity
from vagus_controller.models.silences import SilenceView
from vagus_controller.models.views import FleetView, VerdictView, WindowView
from vagus_protocol.messages import Mute

URGENT: Final = (Severity.WARNING, Severity.CRITICAL)


def print_status(console: Console, fleet: FleetView, *, verbose: bool = False) -> None:
    print_overview(console, fleet, every=verbose)
    if verbose:
        _print_evidence(console, fleet)
        broker = f"Its broker is {fleet.broker}." if fleet.broker else "It has no broker."
        hint(
            console,
            f"The controller '{fleet.controller}' of fleet '{fleet.fleet}' runs vagus {fleet.version}. It has run for "
            f"{duration(fleet.uptime_s)} in mode {fleet.mode}, and is in epoch {fleet.epoch}. {broker}",
        )
    elif fleet.monitor_only:
        hint(console, "Monitoring only: no traffic fails over. `sudo vagusctl survival` shows how to turn failover on.")
    elif fleet.mode == "recommend":
        hint(console, "Moves need your approval, because the failover mode is 'recommend'.")


def print_overview(console: Console, fleet: FleetView, *, every: bool = False) -> None:
    """Print each fault with its advice, and whatever keeps this controller from moving traffic.

    In a large fleet, only the worst faults are printed, unless `every` is set.
    """
    if faults := fleet_faults(fleet):
        shown = faults[:MAX_ROWS] if not every and should_shorten(console, len(fleet.nodes)) else faults
        print_faults(console, shown)
        if hidden := len(faults) - len(shown):
            hint(console, f"To see {count(hidden, 'more fault')}, run `sudo vagusctl status --verbose`.")
    elif fleet.faults:
        print_wrapped(console, "Nothing is wrong, but automatic moves are off.", Severity.INFO)
    else:
        explain(console, with_stop(fleet.summary), fleet.severity, NO_ACTION * (fleet.severity is Severity.OK))
    if ignored := [fault.title for node in fleet.nodes for fault in node.ignored_faults]:
        console.print()
        titles = ignored if every else limit_lines(ignored)
        print_wrapped(console, with_stop(f"{count(len(ignored), 'ignored fault')}: {'; '.join(titles)}"))
    if not fleet.leads:
        console.print()
        explain(console, with_stop(f"This controller is on standby, because {fleet.standing}"), Severity.INFO)
    for pause in fleet.pauses:
        console.print()
        print_pause(console, pause)
    for mute in fleet.mutes:
        console.print()
        print_mute(console, mute, fleet.at)
    if checks := sorted({each.target for each in fleet.silences if each.scope == "check"}):
        console.print()
        print_wrapped(console, f"Silenced checks: {', '.join(checks)}. For details, run `sudo vagusctl silences`.")
    for window in fleet.windows:
        console.print()
        headline = f"Automatic moves are off for {_scope(window)} during the maintenance window {with_zone(window.at)}."
        explain(console, headline, Severity.WARNING, window.reason and f"Reason: {window.reason}")


def print_pause(console: Console, pause: PauseView) -> None:
    explain(
        console,
        f"Automatic moves are paused for {_scope(pause)}, and resume in {duration(pause.expires_s)}.",
        Severity.WARNING,
        f"Paused by {pause.who}: {pause.reason}" if pause.reason else f"Paused by {pause.who}.",
        f"To end the pause now, run `sudo vagusctl resume {pause.id}`.",
    )


def print_mute(console: Console, mute: Mute, now: float | None = None) -> None:
    """Print a mute with its remaining time at the Unix time `now`, which defaults to the mute's start."""
    target = {"fleet": ["--fleet"], "site": ["--site", mute.target], "node": [mute.target]}[mute.scope]
    explain(
        console,
        f"Notifications about {_scope(mute)} are muted for {duration(mute.until - (now or mute.since))}.",
        Severity.INFO,
        f"Muted by {mute.who}. Whatever is still wrong at {format_time(mute.until)} UTC is sent then.",
        f"To end the mute now, run `sudo vagusctl unmute {shlex.join(target)}`.",
    )


def print_silences(console: Console, silences: list[SilenceView]) -> None:
    columns = (TableColumn("what"), TableColumn("how"), TableColumn("details", wraps=True), TableColumn("by", 1))
    rows = []
    for each in silences:
        detail = f"until {format_time(each.until)} UTC" if each.until else each.detail
        rows.append((_scope(each), each.kind, detail + "; stops failover too" * each.stops_failover, each.who))
    table(console, columns, rows, "Nothing is silenced now.")


def print_guide(console: Console, guide: GuideView, *, has_fault: bool = False) -> None:
    """Print the next step of setting up a new fleet, if there is one."""
    if guide.next is None:
        return
    purpose = " of the setup, once this is fixed" if has_fault else ""
    done = sum(step.done for step in guide.steps)
    heading(console, f"Next step{purpose} ({done} of {count(len(guide.steps), 'step')} done)")
    print_wrapped(console, guide.next.text)
    print_wrapped(console, guide.next.command, first="  ", rest="  ")
    print_wrapped(console, "To stop showing these steps, run `sudo vagusctl status --hide-guide`.")


def _scope(view: PauseView | WindowView | Mute | SilenceView) -> str:
    return "the whole fleet" if view.scope == "fleet" else f"{view.scope} {view.target}"


def _print_evidence(console: Console, fleet: FleetView) -> None:
    verdicts: list[VerdictView] = [fleet.observer, fleet.quorum.verdict]
    for node in fleet.nodes:
        verdicts += (node.liveness,) if node.stale else node.verdicts
    verdicts += [replace(path.verdict, severity=path.severity) for pair in fleet.pairs for path in pair.paths]
    if urgent := [verdict for verdict in verdicts if verdict.severity in URGENT]:
        heading(console, "Findings")
        print_verdicts(console, urgent, evidence=False)
    if moved := [pair for pair in fleet.pairs if pair.origin != "default" or pair.status != "settled"]:
        heading(console, "Pairs that have moved or are waiting to move")
        print_links(console, moved)
