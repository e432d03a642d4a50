"""The page's lines about services that no node is known to run. Such a line blames no node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import Engine
from vagus_controller.views import faults_text as text
from vagus_controller.views.fault_draft import FaultDraft


def is_elsewhere(verdict: Verdict) -> bool:
    return isinstance(verdict.facts, MachineFault) and verdict.facts.is_elsewhere


def service_faults(engine: Engine) -> Iterator[FaultDraft]:
    """Checks that fail together have the same title, and share a line."""
    by_title = defaultdict(list)
    for node in sorted(engine.fleet.nodes):
        for verdict in filter(is_elsewhere, engine.machines.verdicts(node)):
            by_title[verdict.facts.brief].append(verdict)
    for same in by_title.values():
        problems = list(filter(None, (engine.assessment.problems.get(each.key) for each in same)))
        yield FaultDraft("machine", problems, text.machine(same[:1]), started_at=min(each.since for each in same))
