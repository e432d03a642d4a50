"""Builds the part of a report that describes the workloads, within its size limits."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from vagus_agent.workloads.history import RuntimeHistory
from vagus_agent.workloads.processes import ContainerUsage
from vagus_protocol.messages import RuntimeProblem, Workload, Workloads
from vagus_protocol.workloads import RuntimeCause, WorkloadState, workload_name

_BROKEN: Final = (WorkloadState.RESTARTING, WorkloadState.DEAD, WorkloadState.UNHEALTHY, WorkloadState.REPEATING)
# The bytes of a report that the broken workloads, and the list of all workloads, may use.
_MAX_BROKEN_BYTES, _MAX_LIST_BYTES = 4000, 16_000


def summarize(
    runtimes: Iterable[tuple[str, str, RuntimeHistory]], usage: Mapping[str, ContainerUsage]
) -> Workloads | None:
    """Each of the `runtimes` has its name and its user's name. Return None if there is nothing to report."""
    causes, found = {}, []
    for runtime, user, history in runtimes:
        if history.cause and (history.is_used or history.cause in (RuntimeCause.HANGS, RuntimeCause.PENDING)):
            causes[runtime, user] = history.cause
        for reading in history.workloads:
            cpu, memory_bytes = usage.get(reading.id, (None, None))
            workload = Workload(
                name=workload_name(runtime, user, reading.name),
                runtime=runtime,
                state=reading.state.value,
                cpu=cpu,
                memory_bytes=memory_bytes,
                undecided=reading.name in history.undecided,
            )
            found.append((workload, user))
    found.sort(key=lambda each: (each[0].state not in _BROKEN, each[0].state == WorkloadState.STOPPED, each[0].name))
    listed, size = [], 0
    for workload, user in found:
        new_size = size + len(msgspec.json.encode(workload))
        if new_size <= (_MAX_BROKEN_BYTES if workload.state in _BROKEN else _MAX_LIST_BYTES):
            listed.append(workload)
            size = new_size
        elif workload.state != WorkloadState.STOPPED:
            causes[workload.runtime, user] = RuntimeCause.TOO_MANY
    if not (listed or causes):
        return None
    broken = (each for each in listed if each.state in _BROKEN)
    return Workloads(
        broken=tuple(Workload(name=each.name, runtime=each.runtime, state=each.state) for each in broken),
        problems=tuple(RuntimeProblem(runtime=key[0], user=key[1], cause=str(why)) for key, why in causes.items()),
        listed=tuple(listed),
    )
