"""Prints faults one by one, each with its advice and its time."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from rich.console import Console

from vagus_controller.ctl.prose import explain, with_stop
from vagus_controller.ctl.site_summary import SMALL_FLEET_NODES
from vagus_controller.ctl.tables import duration
from vagus_controller.models.phrases import count, sentence
from vagus_controller.models.records import IncidentView, Severity, rank
from vagus_controller.models.views import FaultView, FleetView, HealthFaultView, NodeView
from vagus_faults.check_names import CHECK_PREFIX

# The fleet overview shows at most this many faults per machine, to leave room for the faults of other nodes.
_MAX_OF_A_MACHINE: Final = 3


class FaultLines(NamedTuple):
    """One fault as it is printed: a headline, and the details below it."""

    headline: str
    severity: Severity | None
    details: Sequence[str]


def print_faults(console: Console, faults: Iterable[FaultLines]) -> None:
    for index, fault in enumerate(faults):
        if index:
            console.print()
        explain(console, with_stop(fault.headline), fault.severity, *fault.details)


def describe_fault(fleet: FleetView, fault: FaultView, node: str = "") -> FaultLines:
    """Describe one of the fleet's faults, with the advice for `node` if it has its own."""
    advice = fault.advice_by_node.get(node, fault.advice)
    return FaultLines(fault.text, fault.severity, (advice, _history(fleet, fault)))


def describe_health(fleet: FleetView, node: NodeView, fault: HealthFaultView) -> FaultLines:
    details = (fault.detail, fault.advice, _history(fleet, fault), _ignore(node.name, fault.rule, fault.subject))
    return FaultLines(sentence(fault.title, [node.name]), fault.severity, details)


def fleet_faults(fleet: FleetView) -> list[FaultLines]:
    """Return the fleet's faults except pauses. The surplus faults of a machine become one entry."""
    totals, seen = Counter(map(_machine_of, fleet.faults)), Counter[str]()
    entries = []
    for fault in fleet.faults:
        node = _machine_of(fault)
        seen[node] += 1
        surplus = totals[node] - _MAX_OF_A_MACHINE if node else 0
        if fault.kind == "pause":
            continue
        if surplus <= 1 or seen[node] <= _MAX_OF_A_MACHINE:
            entries.append(describe_fault(fleet, fault))
        elif seen[node] == _MAX_OF_A_MACHINE + 1:
            advice = f"To list them, run `sudo vagusctl why {node}`."
            entries.append(FaultLines(f"{node} has {count(surplus, 'more fault')}", fault.severity, [advice]))
    return entries


def node_faults(fleet: FleetView, node: NodeView) -> list[FaultLines]:
    """Return all faults of a node, worst first, with the advice for that node."""
    health = sorted(node.health, key=lambda fault: fault.since_s or 0.0)
    dormant = {fault.incident for fault in node.dormant_faults}
    entries = [
        describe_fault(fleet, fault, node.name)
        for fault in fleet.faults
        if (node.name in fault.nodes or fault.kind == "controller" or (fault.dormant and fault.incident in dormant))
        and not any(_is_same(fault, own) for own in health)
    ]
    entries += (describe_health(fleet, node, own) for own in health)
    return sorted(entries, key=lambda entry: -rank(entry.severity or Severity.OK))


def ignored_faults(node: NodeView) -> list[FaultLines]:
    return [
        FaultLines(f"Ignored: {fault.title}", None, [fault.detail * (not node.stale), _describe_rule(node, fault.rule)])
        for fault in node.ignored_faults
    ]


def _describe_rule(node: NodeView, rule: str) -> str:
    if rule not in node.coverage:
        return "Its rule was removed, which takes effect with the node's next report."
    return f"Its rule covers {node.coverage[rule]}. To list the rules, run `sudo vagusctl health`."


def incident_faults(view: IncidentView) -> list[FaultLines]:
    """Return the machine faults of an incident. Records from before release 0.7 have none."""
    entries = []
    # Checks that fail together share one title, which is out of date once they have recovered.
    titles = {trouble.title for trouble in view.troubles if trouble.is_cause}
    for fault in (trouble for trouble in view.troubles if trouble.title):
        is_companion = not fault.is_cause and fault.name.startswith(CHECK_PREFIX) and fault.state == view.cause.state
        if is_companion and (fault.over or fault.title in titles):
            continue
        titles.add(fault.title)
        if is_current := view.state == "open" and not fault.over:
            details = [
                fault.detail,
                fault.advice,
                _began(fault.since_s),
                _ignore(fault.subject, fault.rule, fault.name),
            ]
        elif view.state == "open" and view.recurring and fault.is_cause:
            details = [fault.detail and f"Last time: {fault.detail}", _ignore(fault.subject, fault.rule, "")]
        else:
            details = [fault.detail and f"At the time: {fault.detail}", "It has ended." if view.state == "open" else ""]
        is_own = fault.is_cause or is_companion
        headline = sentence(fault.title, [fault.subject]) if is_own else f"As a result, {fault.title}"
        entries.append(FaultLines(headline, fault.severity if is_current else None, details))
    return entries


def _machine_of(fault: FaultView) -> str:
    """Return the node if a fault is one machine's own. A silent node's faults have the kind "incident"."""
    return fault.nodes[0] if fault.kind in ("machine", "incident") and len(fault.nodes) == 1 else ""


def _is_same(fault: FaultView, own: HealthFaultView) -> bool:
    shares_incident = own.incident is not None and own.incident == fault.incident
    return own.id in fault.health_ids or (fault.kind in ("machine", "incident") and shares_incident)


def _history(fleet: FleetView, fault: FaultView | HealthFaultView) -> str:
    notes = [] if fault.since_s is None else [_began(fault.since_s)]
    notes += [
        f"Acknowledged by {incident.acknowledged_by}."
        for incident in fleet.incidents
        if incident.id == fault.incident and incident.acknowledged_by
    ]
    if fault.incident is not None and isinstance(fault, FaultView) and _has_many_incidents(fleet, fault):
        notes.append("To list the nodes, run `sudo vagusctl incidents --verbose`.")
    elif fault.incident is not None:
        notes.append(f"For details, run `sudo vagusctl incident {fault.incident}`.")
    return " ".join(notes)


def _has_many_incidents(fleet: FleetView, fault: FaultView) -> bool:
    return len(fleet.nodes) > SMALL_FLEET_NODES and fault.scope == "node" and len(fault.nodes) > 2


def _began(since_s: float) -> str:
    return f"It began {duration(max(since_s, 1.0))} ago."


def _ignore(node: str, rule: str, subject: str) -> str:
    """Incidents that were recorded before release 0.8 have no `rule`, so their advice ignores the whole subject."""
    what = "only this fault" if rule else f"every fault of {subject}"
    name = rule or subject
    return name and f"To ignore {what}, run `sudo vagusctl health ignore {rule_arguments(name, '--node', node)}`."


def rule_arguments(name: str, *options: str) -> str:
    # A unit such as "-.mount" would be read as an option.
    return shlex.join([*options, "--", name] if name.startswith("-") else [name, *options])
