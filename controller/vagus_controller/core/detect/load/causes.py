"""Finds the causes of a load spike from the other data in a report, the most likely root cause first.

No check requires PSI, which Raspberry Pi kernels disable by default. Conditions that began after the spike are listed
last: a processor that is throttled because the spike heated it is a consequence, not a cause.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from vagus_controller.core.detect.load.facts import Finding
from vagus_controller.core.fleet.connection import RELAYED
from vagus_protocol.messages import Link, LinkState, Process, Report, System

# Thresholds as fractions: of time for I/O wait, disk activity, memory pressure and steal, and of total memory for
# `_MEMORY_LEFT`.
_IO_SHARE: Final = 0.2
_DISK_BUSY: Final = 0.9
_MEMORY_PRESSURE: Final = 0.1
_MEMORY_LEFT: Final = 0.05
_STEAL_SHARE: Final = 0.1
# A process is blamed if it uses at least `_PROCESS_CORES` cores, and `_PROCESS_MORE` cores more than usual.
_PROCESS_CORES: Final = 0.5
_PROCESS_MORE: Final = 0.3
# Thresholds for a TCP retransmission storm: segments per second, and their share of all segments sent.
_RETRANSMITS: Final = 20.0
_RETRANSMIT_SHARE: Final = 0.05
_PROCESSES_NAMED: Final = 3


class Context(NamedTuple):
    """Information about a load spike that a single report does not contain.

    `usual` maps process names to their usual CPU use in cores. `heated` is True if throttling began only after the
    spike. `retransmits` is the number of TCP segments resent per second, and `retransmit_share` their share of all
    segments; both are None if unknown. `hung` counts the tasks in load1 that are neither running nor waiting for a
    disk.
    """

    usual: Mapping[str, float]
    heated: bool = False
    retransmits: float | None = None
    retransmit_share: float | None = None
    hung: float = 0.0


def find(report: Report, system: System, context: Context) -> list[Finding]:
    """Return the likely causes of a load spike, most likely first. The list is never empty."""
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
    """Return whether a load spike is harmless.

    It is if tasks only wait for CPU, no link is degraded, and etcd answers reads within its election timeout.
    """
    etcd = report.etcd
    if etcd is not None and (etcd.fault == "late" or etcd.read_error or (etcd.read_s or 0.0) >= election_s):
        return False
    if any(each.state is LinkState.DEGRADED for each in report.links):
        return False
    # Ignore `hung`: load1 lags behind a draining run queue, and the difference looks like blocked tasks.
    return all(each.kind in ("cpu", "process", "steal") for each in find(report, system, context._replace(hung=0.0)))


def throttled(system: System) -> bool:
    """Return whether the firmware currently reports throttling or undervoltage."""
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
    """Return a finding if tasks are blocked, either on a local disk or on something that no disk explains."""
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
    # A busy disk that reports no latency has completed no request, so it is stuck.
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
    """Return the node's relayed, degraded or down links, which may be a cause or a victim of a load spike."""
    return [
        each for each in report.links if each.relay in RELAYED or each.state in (LinkState.DEGRADED, LinkState.DOWN)
    ]
