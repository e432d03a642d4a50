"""Shows the recurring incidents whose fault is not present at the moment."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.engine import Engine
from vagus_controller.models.records import CauseView, FaultScope, IncidentBrief
from vagus_controller.models.views import DormantFaultView, FaultView
from vagus_controller.views import faults_text as text
from vagus_controller.views.fault_draft import FaultDraft, members


def is_dormant(incident: IncidentBrief) -> bool:
    return incident.recurring and not incident.troubles


def dormant_faults(engine: Engine, incidents: Iterable[IncidentBrief], now: float) -> Iterator[FaultDraft]:
    for brief in filter(is_dormant, incidents):
        cause = brief.cause
        scope, targets = place_of(cause)
        # A node that is not reporting may have the fault right now.
        states = map(engine.liveness.verdicts.get, _nodes(engine, scope, targets))
        is_absent = all(each is not None and each.state == LivenessState.FRESH for each in states)
        is_absent = is_absent and not _has_returned(engine, cause)
        draft = FaultDraft("incident", (), text.dormant(brief, engine.fleet.nodes, is_absent=is_absent), incident=brief)
        if targets:
            draft = draft._replace(scope=scope, targets=targets)
        yield draft._replace(started_at=now - brief.age_s)


def place_of(cause: CauseView) -> tuple[FaultScope, tuple[str, ...]]:
    if cause.is_lossy_pairs:
        return "fleet", ()
    if cause.scope != "apart":
        return cause.scope, (cause.target,) if cause.target else ()
    return ("node", tuple(cause.target.split(","))) if cause.kind == "liveness" else ("fleet", ())


def dormant_by_node(engine: Engine, faults: Iterable[FaultView]) -> dict[str, list[DormantFaultView]]:
    by_node = defaultdict(list)
    for fault in faults:
        if fault.dormant and fault.incident is not None:
            for node in _nodes(engine, fault.scope, fault.targets):
                by_node[node].append(DormantFaultView(incident=fault.incident, title=fault.title))
    return by_node


def _has_returned(engine: Engine, cause: CauseView) -> bool:
    """Return whether a machine or the line has the fault again. Its incident takes some seconds to include it."""
    if cause.kind == "controller":
        return engine.fleet.line.is_down
    return cause.kind == "machine" and any(each.state == cause.state for each in engine.machines.verdicts(cause.target))


def _nodes(engine: Engine, scope: str, targets: tuple[str, ...]) -> Iterable[str]:
    return targets[0].split("--") if scope == "pair" else members(engine, scope, targets)
