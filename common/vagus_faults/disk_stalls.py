"""Detects that a disk keeps stalling, as a dying SD card does: tasks wait for it, and it gets next to nothing done.

A backup also keeps a disk busy and its queue long, but it moves data.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from vagus_protocol.health import is_waiting_for_disk
from vagus_protocol.messages import DiskIo, System

_BUSY_SHARE: Final = 0.9
# A disk that moves this many bytes per second is doing a job.
_WORKING_BPS: Final = 1e6
# A disk stalls if a request takes this many seconds, and it moves fewer bytes per second than this. A package upgrade
# on a cheap but healthy card takes seconds for a request too, but moves more.
_STALL_LIMITS: Final = ((1.0, 4e4), (10.0, _WORKING_BPS))
# On a machine whose CPU is busy, I/O wait stays low, and only this many blocked tasks show the waiting.
_BLOCKED_TASKS: Final = 3
# The seconds of stalling that make a fault. A sleeping hard disk needs less to spin up.
STALLED_S: Final = 60.0
# Each idle second forgives this much stalling, so rare and brief stalls do not add up. Moving data forgives in full.
_IDLE_CREDIT: Final = 1 / 60


class StallingDisk(NamedTuple):
    """`await_s` is None if the disk completes no request."""

    await_s: float | None


def stalled_disks(system: System) -> list[DiskIo]:
    stalled = list(filter(_is_stalled, system.disk_io))
    return stalled if stalled and (is_waiting_for_disk(system) or (system.blocked or 0) >= _BLOCKED_TASKS) else []


def _is_stalled(disk: DiskIo) -> bool:
    if (disk.busy or 0.0) < _BUSY_SHARE:
        return False
    if disk.await_s is None:
        return not _moved_bps(disk)
    return any(disk.await_s >= await_s and _moved_bps(disk) < bps for await_s, bps in _STALL_LIMITS)


def _moved_bps(disk: DiskIo) -> float:
    return disk.read_bps + disk.write_bps


class DiskStallWatch:
    """`findings` holds the disks that are stalled now and have stalled for long enough, by their device."""

    def __init__(self) -> None:
        self.findings: dict[str, StallingDisk] = {}
        self._stalled_s: dict[str, float] = {}

    def observe(self, system: System, step_s: float) -> None:
        stalled = {disk.device: StallingDisk(disk.await_s) for disk in stalled_disks(system)}
        working = {disk.device for disk in system.disk_io if _moved_bps(disk) >= _WORKING_BPS}
        for device in {*stalled, *self._stalled_s}:
            rate = 1.0 if device in stalled else -1.0 if device in working else -_IDLE_CREDIT
            if (stalled_s := self._stalled_s.pop(device, 0.0) + rate * step_s) > 0:
                self._stalled_s[device] = min(stalled_s, 3 * STALLED_S)
        self.findings = {name: each for name, each in stalled.items() if self._stalled_s.get(name, 0.0) >= STALLED_S}
