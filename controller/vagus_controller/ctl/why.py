"""Renders `vagusctl why`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.console import Console

from vagus_controller.ctl import pairs as pair_text
from vagus_controller.ctl.fault_lines import ignored_faults, node_faults, print_faults
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import NO_ACTION, explain, heading, hint, print_doubts, print_wrapped, with_stop
from vagus_controller.ctl.quorum import print_quorum
from vagus_controller.ctl.ratings import health_caveat
from vagus_controller.ctl.status import print_overview
from vagus_controller.ctl.tables import duration, print_copies, print_links, print_verdicts, table
from vagus_controller.ctl.timeline import print_timeline
from vagus_controller.ctl.timers import print_timers
from vagus_controller.ctl.upkeep import print_upkeep
from vagus_controller.models.phrases import path_name, rescued_packets, sentence
from vagus_controller.models.records import IncidentView, Severity
from vagus_controller.models.views import CheckView, FleetView, NodeView, PairView, WhyView

_RECENT_ENTRIES: Final = 5


def print_why(console: Console, view: WhyView, fleet: FleetView, *, verbose: bool = False) -> None:
    kinds = {verdict.kind for verdict in view.verdicts}
    if node := next((node for node in fleet.nodes if node.name == view.subject and kinds != {"quorum"}), None):
        _print_node(console, node, fleet, verbose=verbose)
        print_timers(console, node, view.timers, verbose=verbose)
    elif view.pairs:
        _print_pair(console, view.pairs[0], view.at)
    elif kinds == {"quorum"}:
        print_quorum(console, fleet)
    elif kinds:
        print_overview(console, fleet)
    else:
        advice = f"Run `sudo vagus-agent doctor` on {view.subject}."
        explain(console, f"{view.subject} was added, but has not reported yet.", Severity.UNKNOWN, advice)
    for incident in view.incidents:
        if verbose or "--" in view.subject:
            _print_incident(console, incident, verbose=verbose)
    if verbose:
        _print_evidence(console, view)
    if entries := view.timeline:
        heading(console, "Recent history")
        print_timeline(console, entries if verbose else entries[:_RECENT_ENTRIES], verbose=verbose)
    if not verbose:
        hint(console, "Add --verbose to see the evidence.")


def _print_node(console: Console, node: NodeView, fleet: FleetView, *, verbose: bool) -> None:
    pairs = [pair for pair in fleet.pairs if node.name in pair.nodes]
    faults = [fault for fault in fleet.faults if node.name in fault.nodes or fault.kind == "controller"]
    troubled = pair_text.troubled(pairs)
    if entries := node_faults(fleet, node):
        print_faults(console, entries)
    elif node.severity is not Severity.OK:
        verdicts = (node.liveness,) if node.stale else node.verdicts
        reasons = (sentence(each.reason, {node.name}) for each in verdicts if each.severity is not Severity.OK)
        explain(console, f"{node.name} needs attention.", node.severity, *reasons)
    elif troubled:
        print_wrapped(console, f"{node.name} is healthy, but not all of its links are.")
    else:
        explain(console, f"{node.name} and its links are healthy{health_caveat([node])}.", Severity.OK, NO_ACTION)
    if node.ignored_faults:
        console.print()
        print_faults(console, ignored_faults(node))
    if troubled and not any(fault.kind in ("controller", "link", "liveness", "move") for fault in faults):
        console.print()
        pair_text.print_problems(console, pairs)
    print_upkeep(console, node)
    if verbose and pairs:
        console.print()
        print_links(console, pair_text.worst_first(pairs))
        print_copies(console, [pair for pair in pairs if len(pair.paths) > 1])


def _print_pair(console: Console, pair: PairView, at: float) -> None:
    """`at` is the current Unix time on the controller, whose clock may differ from this machine's."""
    pair_text.print_pair(console, pair)
    console.print()
    print_links(console, [pair])
    console.print()
    for path in pair.paths:
        problem = path.unproven if path.verdict.severity is Severity.OK else path.verdict.reason
        if path.verdict.state == "unknown":
            print_wrapped(console, with_stop(f"The state of {path_name(path.path)} is unknown, because {problem}"))
        elif problem:
            print_wrapped(console, with_stop(f"On {path_name(path.path)}, {problem}"))
        elif (age_s := path.check_age_s) is not None:
            checked = f"{path_name(path.path)} was last checked {duration(age_s)} ago"
            print_wrapped(console, f"Idle pairs are checked rarely, and {checked}.")
    print_copies(console, [pair])
    if pair.drill is None:
        print_wrapped(console, "This pair has not had a drill yet.")
        return
    when = f", {duration(max(at - pair.drill.at, 0))} ago," if pair.drill.at else ""
    result = f"The last drill{when} {'passed' if pair.drill.ok else 'failed'}."
    print_wrapped(
        console, f"{result} {sentence(pair.drill.words, pair.nodes)}", None if pair.drill.ok else Severity.WARNING
    )


def _print_incident(console: Console, incident: IncidentView, *, verbose: bool) -> None:
    console.print()
    headline = with_stop(f"Related incident {incident.id}: {incident.title}")
    if not verbose:
        print_wrapped(console, f"{headline} For details, run `sudo vagusctl incident {incident.id}`.")
        return
    cause = incident.why and with_stop(f"Cause: {incident.why}")
    rescued = sentence(rescued_packets(incident.rescued)) if incident.rescued else ""
    explain(console, headline, incident.severity, cause, rescued)
    print_doubts(console, incident.doubts)


def _print_evidence(console: Console, view: WhyView) -> None:
    if view.verdicts:
        heading(console, "Findings")
        print_verdicts(console, view.verdicts)
    if view.checks:
        heading(console, "Checks before a move")
        _print_checks(console, view.checks)


def _print_checks(console: Console, checks: Sequence[CheckView]) -> None:
    columns = (TableColumn("check"), TableColumn("result"), TableColumn("details", wraps=True))
    rows = [(check.what, "" if check.result == "info" else check.result, check.text) for check in checks]
    table(console, columns, rows, "")
