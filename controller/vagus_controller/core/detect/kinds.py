"""What a load spike comes of: kinds told apart by what else a report carries, the likeliest root first.

No kind needs PSI, which Raspberry Pi kernels ship switched off. What began after the spike is told after what was
there before: a processor that is throttled since the spike heated it is a consequence.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from vagus_controller.core.detect.facts.load import Finding
from vagus_controller.core.fleet.connection import RELAYED
from vagus_protocol.messages import Link, LinkState, Process, Report, System

# Shares of time (PSI, CPU states, a disk's work), of memory; a core.
_IO_SHARE: Final = 0.2
_DISK_BUSY: Final = 0.9
_MEMORY_PRESSURE: Final = 0.1
_MEMORY_LEFT: Final = 0.05
_STEAL_SHARE: Final = 0.1
# Of a core, and above what is usual for it.
_PROCESS_CORES: Final = 0.5
_PROCESS_MORE: Final = 0.3
# Segments a second, and of all that were sent.
_RETRANSMITS: Final = 20.0
_RETRANSMIT_SHARE: Final = 0.05
_PROCESSES_NAMED: Final = 3


class Context(NamedTuple):
    """What a single report does not tell. `heated`: the firmware throttles since the spike, not before.
    `retransmits`: TCP segments sent again a second, and their share of all that were sent; None: not known. `usual`:
    cores that processes take by name. `hung`: tasks that wait, by load1, and neither run nor wait for a disk."""

    usual: Mapping[str, float]
    heated: bool = False
    retransmits: float | None = None
    retransmit_share: float | None = None
    hung: float = 0.0


def find(report: Report, system: System, context: Context) -> list[Finding]:
    """Never empty."""
    found: list[Finding] = []
    throttling = system.throttling
    if throttling is not None:
        if throttling.undervoltage:
            found.append(Finding("undervoltage"))
        if throttling.throttled or throttling.frequency_capped or throttling.soft_temp_limit:
            found.append(Finding("throttled", system.temperature_c))
    if _short_of_memory(system):
        left = None
        if system.memory_bytes and system.memory_available_bytes is not None:
            left = system.memory_available_bytes / system.memory_bytes
        found.append(Finding("memory", left))
    waiting = _waits(system, context)
    if waiting is not None:
        found.append(waiting)
    if system.cpu_steal is not None and system.cpu_steal >= _STEAL_SHARE:
        found.append(Finding("steal", system.cpu_steal))
    storm = _storm(report, context)
    if storm is not None:
        found.append(storm)
    greedy = _greedy(system, context)
    if greedy:
        names, cores = tuple(each.name for each in greedy), tuple(each.cpu for each in greedy)
        found.append(Finding("process", takers=names, cores=cores))
    if not found:
        found.append(Finding("cpu", len(system.processes)))
    if context.heated:
        found.sort(key=lambda each: each.kind in ("undervoltage", "throttled"))
    return found


def is_benign(report: Report, system: System, context: Context, election_s: float) -> bool:
    """Return whether tasks only wait for a core, no link suffers, and etcd reads within its election timeout."""
    etcd = report.etcd
    if etcd is not None and (etcd.fault == "late" or etcd.read_error or (etcd.read_s or 0.0) >= election_s):
        return False
    if any(each.state is LinkState.DEGRADED for each in report.links):
        return False
    # load1 lags behind a queue that drains, which then looks like blocked tasks.
    return all(each.kind in ("cpu", "process", "steal") for each in find(report, system, context._replace(hung=0.0)))


def throttled(system: System) -> bool:
    """Whether the firmware says so now, of heat or voltage."""
    flags = system.throttling
    return flags is not None and (
        flags.undervoltage or flags.throttled or flags.frequency_capped or flags.soft_temp_limit
    )


def _short_of_memory(system: System) -> bool:
    if system.psi_memory is not None and system.psi_memory.some >= _MEMORY_PRESSURE:
        return True
    if not system.memory_bytes or system.memory_available_bytes is None:
        return False
    return system.memory_available_bytes < _MEMORY_LEFT * system.memory_bytes


def _waits(system: System, context: Context) -> Finding | None:
    """Tasks that wait: for a disk of this machine, or for something that no disk explains."""
    disk = max(system.disk_io, key=lambda each: (each.busy or 0.0, each.await_s or 0.0), default=None)
    works = disk is not None and (disk.busy or 0.0) >= _DISK_BUSY
    blocked = (system.blocked or 0) + context.hung
    # Blocked tasks outnumber the running ones.
    many = blocked > max(1.0, float(system.runnable or 0))
    pressed = (system.psi_io is not None and system.psi_io.some >= _IO_SHARE) or (
        system.cpu_iowait is not None and system.cpu_iowait >= _IO_SHARE
    )
    if not many and not pressed:
        return None
    if many and not works and system.disk_io and all((each.busy or 0.0) < _IO_SHARE for each in system.disk_io):
        return Finding("blocked", blocked)
    # A device that finishes nothing has no latency.
    return Finding("io", disk=disk, stuck=works and disk is not None and disk.await_s is None)


def _storm(report: Report, context: Context) -> Finding | None:
    if context.retransmits is None or context.retransmits < _RETRANSMITS:
        return None
    if context.retransmit_share is not None and context.retransmit_share < _RETRANSMIT_SHARE:
        return None
    return Finding("retransmits", context.retransmits, link=next(iter(impaired(report)), None))


def _greedy(system: System, context: Context) -> list[Process]:
    found: dict[str, Process] = {}
    for each in (*system.processes, *system.busiest):
        if each.cpu >= max(_PROCESS_CORES, context.usual.get(each.name, 0.0) + _PROCESS_MORE):
            found.setdefault(each.name, each)
    return sorted(found.values(), key=lambda each: -each.cpu)[:_PROCESSES_NAMED]


def impaired(report: Report) -> list[Link]:
    """Links that make software wait and retry: a hint at the cause, or at what suffers."""
    return [
        each for each in report.links if each.relay in RELAYED or each.state in (LinkState.DEGRADED, LinkState.DOWN)
    ]
