"""Lists the faults and blind spots of containers and user services. Only the running agent knows them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from vagus_agent.diagnostics.finding import BLIND_SPOT, FAULT, Finding
from vagus_protocol import workloads
from vagus_protocol.messages import Workload, Workloads
from vagus_protocol.workloads import RuntimeCause, WorkloadState

_FAULTS: Final[dict[str, tuple[str, Callable[[Workload], str]]]] = {
    WorkloadState.RESTARTING: ("keeps restarting", workloads.log_remedy),
    WorkloadState.DEAD: ("has died", workloads.revive_remedy),
    WorkloadState.UNHEALTHY: ("is unhealthy", workloads.health_remedy),
}


def find(report: Workloads) -> Iterator[Finding]:
    for problem in report.problems:
        name = workloads.label(workloads.runtime_name(problem))
        if problem.cause == RuntimeCause.HANGS:
            yield Finding(
                "note", FAULT, f"{name} is not responding", workloads.hang_remedy(problem), "unresponsive-runtime"
            )
        elif workloads.is_blind_spot(problem):
            reason, remedy = workloads.explain_blind_spot(problem)
            yield Finding("note", BLIND_SPOT, f"vagus cannot watch {name}, because {reason}", remedy, "blind-spot")
    for workload in report.broken:
        name = workloads.label(workload.name)
        if workload.state in _FAULTS:
            text, advise = _FAULTS[workload.state]
            if (workload.state, workload.runtime) == (WorkloadState.DEAD, workloads.SYSTEMD):
                text, advise = "has failed", workloads.log_remedy
            yield Finding("note", FAULT, f"{name} {text}", advise(workload), "failed-workload")
        elif workload.state == WorkloadState.UNREADABLE:
            text = f"vagus cannot watch {name}, because its runtime cannot read it"
            yield Finding("note", BLIND_SPOT, text, workloads.inspect_remedy(workload), "blind-spot")
        else:
            yield Finding(
                "note", BLIND_SPOT, f"{name} may be crashing", f"run `{workloads.WATCH_COMMAND}`", "blind-spot"
            )
