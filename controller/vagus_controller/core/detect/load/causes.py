"""Finds the causes of a load spike in the other data of a node's report, and lists the most likely cause first.

The checks also work without the kernel's pressure statistics (PSI), which Raspberry Pi kernels disable by default.

A spike can heat the processor until the firmware throttles it. So throttling or undervoltage that began after the spike
started is probably an effect of the spike, and is listed last.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from vagus_controller.core.detect.load.facts import SpikeCause
from vagus_controller.core.detect.load.stall import busiest_disk
from vagus_controller.core.fleet.connection import RELAYED
from vagus_protocol.health import are_disks_idle, is_thrashing
from vagus_protocol.messages import Link, LinkState, Process, Report, System

# A load spike is blamed on disks, memory or CPU steal when these thresholds are reached. `_MIN_MEMORY_AVAILABLE` is a
# fraction of the total memory. The other four are fractions of time.
_IO_SHARE: Final = 0.2
_DISK_BUSY: Final = 0.9
_MEMORY_PRESSURE: Final = 0.1
_MIN_MEMORY_AVAILABLE: Final = 0.05
_STEAL_SHARE: Final = 0.1
# A process is blamed for a spike if it uses at least `_PROCESS_CORES` cores. It must also use at least
# `_PROCESS_EXTRA_CORES` cores more than usual.
_PROCESS_CORES: Final = 0.5
_PROCESS_EXTRA_CORES: Final = 0.3
# A program that gets less CPU is blamed if it has at least this share of the running tasks.
_QUEUE_SHARE: Final = 1 / 3
# TCP retransmissions count as a cause if at least `_RETRANSMITS` segments are resent per second. The resent segments
# must also be at least `_RETRANSMIT_SHARE` of all segments sent.
_RETRANSMITS: Final = 20.0
_RETRANSMIT_SHARE: Final = 0.05
_MAX_PROCESSES: Final = 3
# A machine that computes for this share of its time is working, even if it also waits for a disk or for its host.
_WORKING_SHARE: Final = 0.7


class SpikeContext(NamedTuple):
    """Information about a load spike that a single report does not contain.

    - `usual` maps each process name to the number of cores that the process usually uses.
    - `throttled_later` is True if throttling began after the spike started.
    - `retransmits` is the number of TCP segments resent per second, or None if unknown.
    - `retransmit_share` is the fraction of all sent segments that were resent, or None if unknown.
    - `hung` is the number of tasks that the load average counts, but that neither run nor wait for a disk.
    """

    usual: Mapping[str, float]
    throttled_later: bool = False
    retransmits: float | None = None
    retransmit_share: float | None = None
    hung: float = 0.0


def find_causes(report: Report, system: System, context: SpikeContext) -> list[SpikeCause]:
    """Return the likely causes of a load spike, most likely first. The list is never empty."""
    causes: list[SpikeCause] = []
    throttling = system.throttling
    if throttling is not None:
        if throttling.undervoltage:
            causes.append(SpikeCause("undervoltage"))
        if throttling.throttled or throttling.frequency_capped or throttling.soft_temp_limit:
            causes.append(SpikeCause("throttled", system.temperature_c))
    if _is_low_on_memory(system):
        available = None
        if system.memory_bytes and system.memory_available_bytes is not None:
            available = system.memory_available_bytes / system.memory_bytes
        causes.append(SpikeCause("memory", available))
    io_wait = _find_io_wait(system, context)
    if io_wait is not None:
        causes.append(io_wait)
    if system.cpu_steal is not None and system.cpu_steal >= _STEAL_SHARE:
        causes.append(SpikeCause("steal", system.cpu_steal))
    storm = _find_retransmit_storm(report, context)
    if storm is not None:
        causes.append(storm)
    busy = _blamed_processes(system, context)
    if busy:
        names, cores = tuple(each.name for each in busy), tuple(each.cpu for each in busy)
        causes.append(SpikeCause("process", processes=names, cores=cores))
    if not causes:
        causes.append(SpikeCause("cpu", len(system.processes)))
    if context.throttled_later:
        causes.sort(key=lambda each: each.kind in ("undervoltage", "throttled"))
    return causes


def weight(found: Iterable[SpikeCause]) -> float:
    """Return how much the causes explain: the cores that named processes use, plus 1 for each other known cause."""
    return sum(sum(cause.cores) if cause.kind in ("process", "cpu") else 1.0 for cause in found)


def does_harm(report: Report, election_s: float) -> bool:
    """Return whether a link is degraded, or etcd does not answer reads within its election timeout."""
    return is_etcd_slow(report, election_s) or any(each.state is LinkState.DEGRADED for each in report.links)


def is_etcd_slow(report: Report, election_s: float) -> bool:
    etcd = report.etcd
    return etcd is not None and (etcd.fault == "late" or bool(etcd.read_error) or (etcd.read_s or 0.0) >= election_s)


def is_cpu_work(found: Iterable[SpikeCause], system: System) -> bool:
    """Return whether a spike's tasks mainly compute. Heat and under-voltage are reported by their own checks."""
    kinds = {cause.kind for cause in found}
    is_busy = (system.cpu_user or 0.0) + (system.cpu_system or 0.0) >= _WORKING_SHARE
    return kinds.isdisjoint(("memory", "blocked", "retransmits")) and (is_busy or kinds.isdisjoint(("io", "steal")))


def is_benign(report: Report, system: System, context: SpikeContext, election_s: float) -> bool:
    """Return whether a load spike does no harm, and its tasks only wait for CPU."""
    if does_harm(report, election_s):
        return False
    # Ignore the tasks that appear only in the one-minute load average (`hung`). When the load drops, the average stays
    # high for a while, so tasks that have ended would look like blocked tasks.
    return all(
        each.kind in ("cpu", "process", "steal") for each in find_causes(report, system, context._replace(hung=0.0))
    )


def is_throttled(system: System) -> bool:
    """Return whether the firmware currently reports throttling or undervoltage."""
    flags = system.throttling
    return flags is not None and (
        flags.undervoltage or flags.throttled or flags.frequency_capped or flags.soft_temp_limit
    )


def _is_low_on_memory(system: System) -> bool:
    if is_thrashing(system) or (system.psi_memory is not None and system.psi_memory.some >= _MEMORY_PRESSURE):
        return True
    if not system.memory_bytes or system.memory_available_bytes is None:
        return False
    return system.memory_available_bytes < _MIN_MEMORY_AVAILABLE * system.memory_bytes


def _find_io_wait(system: System, context: SpikeContext) -> SpikeCause | None:
    """Return a cause if tasks are blocked, or None.

    The cause's kind is "io" if the tasks may be waiting for a local disk, and "blocked" if all disks are mostly idle.
    """
    disk = busiest_disk(system)
    disk_busy = disk is not None and (disk.busy or 0.0) >= _DISK_BUSY
    blocked = (system.blocked or 0) + context.hung
    # Blocked tasks outnumber the running ones.
    mostly_blocked = blocked > max(1.0, float(system.runnable or 0))
    io_pressure = (system.psi_io is not None and system.psi_io.some >= _IO_SHARE) or (
        system.cpu_iowait is not None and system.cpu_iowait >= _IO_SHARE
    )
    if not mostly_blocked and (not io_pressure or are_disks_idle(system)):
        return None
    if (
        mostly_blocked
        and not disk_busy
        and system.disk_io
        and all((device.busy or 0.0) < _IO_SHARE for device in system.disk_io)
    ):
        return SpikeCause("blocked", blocked)
    # A busy disk that reports no latency has completed no request, so it is stuck.
    return SpikeCause("io", disk=disk, stuck=disk_busy and disk is not None and disk.await_s is None)


def _find_retransmit_storm(report: Report, context: SpikeContext) -> SpikeCause | None:
    if context.retransmits is None or context.retransmits < _RETRANSMITS:
        return None
    if context.retransmit_share is not None and context.retransmit_share < _RETRANSMIT_SHARE:
        return None
    return SpikeCause("retransmits", context.retransmits, link=next(iter(impaired_links(report)), None))


def busy_processes(system: System, context: SpikeContext) -> list[Process]:
    by_name: dict[str, Process] = {}
    for process in (*system.processes, *system.busiest):
        if process.cpu >= max(_PROCESS_CORES, context.usual.get(process.name, 0.0) + _PROCESS_EXTRA_CORES):
            by_name.setdefault(process.name, process)
    return sorted(by_name.values(), key=lambda process: -process.cpu)[:_MAX_PROCESSES]


def _blamed_processes(system: System, context: SpikeContext) -> list[Process]:
    """Return the programs whose processes fill the run queue, and then those that use much CPU."""
    least = max(_QUEUE_SHARE * (system.runnable or 0), 2 * system.cores)
    queued = {process.name: process for process in system.busiest if process.running >= least}
    busy = (process for process in busy_processes(system, context) if process.name not in queued)
    return [*queued.values(), *busy][:_MAX_PROCESSES]


def impaired_links(report: Report) -> list[Link]:
    """Return the node's relayed, degraded or down links, which may be a cause or an effect of a load spike."""
    return [
        link for link in report.links if link.relay in RELAYED or link.state in (LinkState.DEGRADED, LinkState.DOWN)
    ]
