"""Detects that a machine gets little work done, because it keeps waiting for memory, a disk or its host's CPU.

Such a stall needs only a few tasks, so it does not always cause a load spike. It is never a node's usual load.

Backups and package upgrades wait for the disk too. So each report says how long its kind of waiting may last, and adds
that fraction to the evidence. A disk that moves data quickly may be waited for much longer than a slow one. A disk
that gets next to nothing done has a check of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Literal

from vagus_controller.core.detect.load.facts import SpikeKind
from vagus_faults.disk_stalls import stalled_disks
from vagus_protocol.health import is_losing_cpu, is_thrashing, is_waiting_for_disk
from vagus_protocol.messages import DiskIo, System

StallKind = Literal["memory", "io", "steal"]

# A disk that moves this many bytes per second is doing a job, such as a backup.
_WORKING_BPS: Final = 1e6
# A virtual machine is starved if its host takes this share of the CPU time.
_STARVED_SHARE: Final = 0.75
# How many seconds each kind of waiting may last.
_THRASHING_S: Final = 1200.0
_SLOW_DISK_S: Final = 3 * 3600.0
_WORKING_DISK_S: Final = 12 * 3600.0
_STARVED_S: Final = 3600.0
_STOLEN_S: Final = 2 * 3600.0
# A stall ends once the time without waiting outweighs the waiting by this many seconds.
_PAUSE_S: Final = 180.0


def busiest_disk(system: System) -> DiskIo | None:
    return max(system.disk_io, key=lambda disk: (disk.busy or 0.0, disk.await_s or 0.0), default=None)


def _memory_limit_s(system: System) -> float | None:
    return _THRASHING_S if is_thrashing(system) else None


def _disk_limit_s(system: System) -> float | None:
    if not is_waiting_for_disk(system) or stalled_disks(system):
        return None
    disk = busiest_disk(system)
    return _WORKING_DISK_S if disk is not None and disk.read_bps + disk.write_bps >= _WORKING_BPS else _SLOW_DISK_S


def _steal_limit_s(system: System) -> float | None:
    if not is_losing_cpu(system):
        return None
    return _STARVED_S if (system.cpu_steal or 0.0) >= _STARVED_SHARE else _STOLEN_S


# For each kind of stall, how many seconds a report's waiting may last. None means that the machine is not waiting.
_LIMITS: Final[Mapping[StallKind, Callable[[System], float | None]]] = {
    "memory": _memory_limit_s,
    "io": _disk_limit_s,
    "steal": _steal_limit_s,
}
# The kinds of stall that the owner learns of from a spike with each main cause.
NAMED_BY: Final[Mapping[SpikeKind, tuple[StallKind, ...]]] = {
    "memory": ("memory", "io"),
    "io": ("io",),
    "blocked": ("io",),
    "steal": ("steal",),
}


class Stall:
    """One kind of stall on one node. `length_s` is the time spent waiting, and `evidence` is enough from 1."""

    __slots__ = ("_rest_s", "evidence", "is_waiting", "length_s")

    def __init__(self, length_s: float = 0.0, evidence: float = 0.0) -> None:
        self.length_s, self.evidence, self._rest_s = length_s, evidence, 0.0
        self.is_waiting = False

    @property
    def is_confirmed(self) -> bool:
        return self.evidence >= 1.0

    def observe(self, limit_s: float | None, step_s: float) -> None:
        self.is_waiting = limit_s is not None
        if limit_s is not None:
            self.length_s += step_s
            self.evidence += step_s / limit_s
            self._rest_s = max(self._rest_s - step_s, 0.0)
        elif self.length_s:
            self._rest_s += step_s
            if self._rest_s >= _PAUSE_S:
                self.length_s = self.evidence = self._rest_s = 0.0


def observe(stalls: dict[str, Stall], system: System, step_s: float) -> None:
    """Add a report that covers `step_s` seconds to a node's `stalls`, which holds only those in progress."""
    for kind, limit in _LIMITS.items():
        if (limit_s := limit(system)) is not None or kind in stalls:
            stall = stalls.setdefault(kind, Stall())
            stall.observe(limit_s, step_s)
            if not (stall.is_waiting or stall.length_s):
                del stalls[kind]
