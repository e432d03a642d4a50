"""Finds the faults of an incident that are serious enough for a notification of their own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from vagus_controller.core.assessment.problem import PairTraffic
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.detect.verdict import QuorumFacts
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.models.records import Severity
from vagus_faults.specs.memory import OUT_OF_MEMORY

QUORUM: Final = ""


def losses_of(view: IncidentReport, counts: Callable[[IncidentFault], bool] = lambda _fault: True) -> list[str]:
    """Return the incident's current losses. A loss is a fault so serious that it always causes a notification.

    These faults are losses, if `counts` accepts them:

    - A lost quorum, returned as `QUORUM`.
    - A dead node.
    - A pair whose traffic is lost, returned as "a--b".
    - A monitored node that is cut off from the other nodes.
    - A controller that has lost contact with the fleet.
    - The etcd problems that `etcd_losses` returns.
    - A process that was killed because memory was low.
    - A load that has risen much further during its spike.
    """
    if view.state != "open":
        return []
    lost = [
        loss
        for fault in view.faults.values()
        if fault.kind in ("liveness", "controller", "link", "stuck")
        and (
            fault.severity is Severity.CRITICAL
            or (fault.is_obvious and fault.traffic is PairTraffic.LOST and view.severity is Severity.CRITICAL)
        )
        and counts(fault)
        for loss in _names(fault)
    ]
    loads = (fault for fault in view.faults.values() if fault.kind == "load")
    lost += [f"load:{each.subject}:{code}" for each in loads for code in each.grade.split("+") if code != each.state]
    lost += [each.subject for each in view.faults.values() if each.state == OUT_OF_MEMORY and not each.is_cause]
    return [*([QUORUM] if view.quorum_lost else []), *lost, *etcd_losses(view)]


def _names(fault: IncidentFault) -> list[str]:
    if fault.traffic is PairTraffic.IDLE:
        return [f"isolated:{node}" for node in fault.isolated]
    return [str(LinkId(fault.about.pair)) if isinstance(fault.about, LinkId) else fault.subject]


def etcd_losses(view: IncidentReport) -> list[str]:
    """Return the etcd alarms that block writes, the members that ran out of memory, and any second cluster.

    These problems are too urgent to wait for a delayed "update" notification.
    """
    return [
        f"etcd:{lost}"
        for fault in view.faults.values()
        if isinstance(fault.facts, QuorumFacts)
        for lost in (
            *fault.facts.write_alarms,
            *fault.facts.oom_killed,
            *{"stranger"}.intersection(fault.facts.problems),
        )
    ]
