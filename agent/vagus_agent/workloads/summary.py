"""Builds the part of a report that describes the workloads, within its size limits."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from vagus_agent.workloads.history import RuntimeHistory
from vagus_protocol.messages import RuntimeProblem, Workload, Workloads
from vagus_protocol.workloads import DOCKER, SWARM, RuntimeCause, WorkloadState, workload_name

_BROKEN: Final = (
    *(WorkloadState.RESTARTING, WorkloadState.DEAD, WorkloadState.UNHEALTHY),
    *(WorkloadState.REPEATING, WorkloadState.UNREADABLE),
)
# The bytes of a report that the broken workloads, and the list of all workloads, may use.
_MAX_BROKEN_BYTES, _MAX_LIST_BYTES = 4000, 16_000


def summarize(runtimes: Iterable[tuple[str, str, RuntimeHistory]], docker_unit: str, now: float) -> Workloads | None:
    """Each of the `runtimes` has its name and its user's name. Return None if there is nothing to report."""
    causes, found, ages = {}, [], {}
    for runtime, user, history in runtimes:
        if history.cause and (history.is_used or history.cause in (RuntimeCause.HANGS, RuntimeCause.PENDING)):
            causes[runtime, user] = history.cause
        for reading in history.workloads:
            workload = Workload(
                name=workload_name(runtime, user, reading.name),
                runtime=SWARM if reading.is_swarm else runtime,
                state=reading.state.value,
                undecided=reading.name in history.undecided,
                start_failed=reading.start_failed,
            )
            found.append((workload, (runtime, user)))
            if reading.name in history.began_at:
                ages[workload.name] = float(max(round(now - history.began_at[reading.name]), 0))
    found.sort(key=lambda each: (each[0].state not in _BROKEN, each[0].state == WorkloadState.STOPPED, each[0].name))
    listed, size = [], 0
    for workload, owner in found:
        new_size = size + len(msgspec.json.encode(workload))
        if new_size <= (_MAX_BROKEN_BYTES if workload.state in _BROKEN else _MAX_LIST_BYTES):
            listed.append(workload)
            size = new_size
        elif workload.state != WorkloadState.STOPPED:
            causes[owner] = RuntimeCause.TOO_MANY
    if not (listed or causes):
        return None
    broken = (
        msgspec.structs.replace(each, undecided=False, lasted_s=ages.get(each.name, 0.0))
        for each in listed
        if each.state in _BROKEN
    )
    units = {(DOCKER, ""): docker_unit} if docker_unit != DOCKER else {}
    problems = (
        RuntimeProblem(runtime=runtime, user=user, cause=str(cause), unit=units.get((runtime, user), ""))
        for (runtime, user), cause in causes.items()
    )
    return Workloads(broken=tuple(broken), problems=tuple(problems), listed=tuple(listed))
