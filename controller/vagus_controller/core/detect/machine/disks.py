"""Finds the symptoms of a node's disks: space, inodes, errors, missing mounts and RAID."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vagus_controller.core.detect.machine.facts import (
    DiskErrors,
    FullDisk,
    HealthCode,
    LowInodes,
    LowSpace,
    MissingMount,
    ReadOnlyDisk,
)
from vagus_controller.core.detect.machine.forecast import DiskForecast
from vagus_controller.core.detect.machine.symptoms import HOLD_S, Symptom, SymptomTracker
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Disk, System

DEFAULT_DISK_USED: Final = 0.9
# The reasons for an unread mount point that show that nothing is mounted there.
NOT_MOUNTED: Final = ("not-mounted", "ENOENT")
# A disk is nearly full, or full, from this used share, unless it still has this many bytes free.
_LOW: Final = DEFAULT_DISK_USED, 20 << 30
_FULL: Final = 0.99, 256 << 20
_NO_INODES: Final = 0.999
# To end a fault, the used share must fall this far below its limit, or the free space must rise by this factor.
_CLEAR_MARGIN, _CLEAR_FACTOR = 0.02, 1.5


class DiskWatch:
    def __init__(self, tracker: SymptomTracker) -> None:
        self._tracker = tracker
        self.forecasts: dict[str, DiskForecast] = {}

    def symptoms(self, system: System, threshold: float | None, now: float, *, is_refused: bool) -> Iterator[Symptom]:
        """Yield the symptoms in a report. The owner's `threshold` replaces the default limit for the warning.

        `is_refused` is true if the agent cannot write either. That is reported at once, and so is its cause.
        """
        mounts = (*(disk.mount for disk in system.disks), *(entry.what for entry in system.unread))
        self.forecasts = {mount: self.forecasts.get(mount) or DiskForecast() for mount in mounts}
        for disk in system.disks:
            if symptom := self._check_space(disk, threshold, now):
                yield symptom
            if disk.read_only:
                yield Symptom(HealthCode.READ_ONLY, disk.mount, ReadOnlyDisk(disk.mount), 0.0 if is_refused else HOLD_S)
            if disk.errors:
                yield Symptom(HealthCode.DISK_ERRORS, disk.mount, DiskErrors(disk.mount, disk.errors))
        for entry in system.unread:
            if entry.cause in NOT_MOUNTED:
                yield Symptom(HealthCode.MISSING_MOUNT, entry.what, MissingMount(entry.what))
            elif entry.cause in ("EIO", "ESTALE", "ENOTCONN", "EUCLEAN"):
                yield Symptom(HealthCode.DISK_ERRORS, entry.what, DiskErrors(entry.what, None))
        for raid in system.degraded_raids:
            yield Symptom(HealthCode.DEGRADED_RAID, raid.device, raid)

    def _check_space(self, disk: Disk, threshold: float | None, now: float) -> Symptom | None:
        mount, inodes, forecast = disk.mount, disk.inodes_used or 0.0, self.forecasts[disk.mount]
        was_full, was_low = (
            self._tracker.is_fault(code, mount) for code in (HealthCode.FULL_DISK, HealthCode.LOW_SPACE)
        )
        forecast.observe(disk.free_bytes, now)
        is_full = _exceeds(disk, *_FULL, lenient=was_full)
        if is_full or inodes >= _NO_INODES - was_full * _CLEAR_MARGIN:
            forecast.forget_peaks()
            problem = LowSpace(mount, disk.used, disk.free_bytes) if is_full else LowInodes(mount, inodes)
            return Symptom(HealthCode.FULL_DISK, mount, problem, 0.0, Severity.CRITICAL)
        if threshold is not None and disk.used >= threshold - was_full * _CLEAR_MARGIN:
            return Symptom(HealthCode.FULL_DISK, mount, FullDisk(mount, disk.used, threshold), 0.0, clear_s=0.0)
        if threshold is None and _exceeds(disk, *_LOW, lenient=was_low):
            symptom = Symptom(
                HealthCode.LOW_SPACE, mount, LowSpace(mount, disk.used, disk.free_bytes, forecast.full_in_s)
            )
        elif inodes >= _LOW[0] - was_low * _CLEAR_MARGIN:
            symptom = Symptom(HealthCode.LOW_SPACE, mount, LowInodes(mount, inodes))
        elif forecast.full_in_s is not None:
            symptom = Symptom(
                HealthCode.LOW_SPACE, mount, LowSpace(mount, disk.used, disk.free_bytes, forecast.full_in_s)
            )
        else:
            return None
        # A disk that is no longer quite full has not recovered, so leave no gap between the two faults.
        return symptom._replace(hold_s=0.0) if was_full else symptom


def _exceeds(disk: Disk, share: float, free_bytes: int, *, lenient: bool) -> bool:
    if lenient:
        return disk.used >= share - _CLEAR_MARGIN and disk.free_bytes < free_bytes * _CLEAR_FACTOR
    return disk.used >= share and disk.free_bytes < free_bytes
