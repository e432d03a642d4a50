"""The page's lines about services that no node is known to run. Such a line blames no node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import Engine
from vagus_controller.views import faults_text as text
from vagus_controller.views.fault_draft import FaultDraft
from vagus_protocol.machine.check_names import check_name
from vagus_protocol.machine.check_results import FailingCheck


def is_elsewhere(verdict: Verdict) -> bool:
    return isinstance(verdict.facts, MachineFault) and verdict.facts.is_elsewhere


def service_faults(engine: Engine) -> Iterator[FaultDraft]:
    """Checks that fail together share a line. Their titles differ for a moment when only some of them recover."""
    verdicts = (each for node in sorted(engine.fleet.nodes) for each in engine.machines.verdicts(node))
    by_title = defaultdict(list)
    title_by_name: dict[str, str] = {}
    for verdict in sorted(filter(is_elsewhere, verdicts), key=lambda each: -len(_names(each))):
        names = _names(verdict)
        title = next((title_by_name[name] for name in names if name in title_by_name), verdict.facts.brief)
        title_by_name |= dict.fromkeys(names, title)
        by_title[title].append(verdict)
    for same in by_title.values():
        problems = list(filter(None, (engine.assessment.problems.get(each.key) for each in same)))
        # While the node that holds the fault is silent, the line of the fault's incident stands for it.
        if problems or not any(engine.incidents.tracker.incident_of(each.key) for each in same):
            yield FaultDraft("machine", problems, text.machine(same[:1]), started_at=min(each.since for each in same))


def _names(verdict: Verdict) -> tuple[str, ...]:
    """Return the checks that the title of a failing check names."""
    check = verdict.facts.facts if isinstance(verdict.facts, MachineFault) else None
    return check.note.together or (check_name(check.name),) if isinstance(check, FailingCheck) else ()
