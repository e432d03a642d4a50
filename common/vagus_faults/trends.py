"""Keeps what the checks know about a node from its earlier reports."""

from __future__ import annotations

from typing import Final

import msgspec

from vagus_faults.cpu import CpuWatch, SavedCpu
from vagus_faults.disk_stalls import DiskStallWatch
from vagus_faults.etcd_disk import EtcdDiskWatch
from vagus_faults.forecast import DiskForecast, SavedForecast
from vagus_faults.loops import LoopWatch
from vagus_faults.oom import OomHistory
from vagus_faults.units import UnitWatch
from vagus_faults.workloads import WorkloadWatch
from vagus_protocol.messages import Report

# A report counts as current for at least this many seconds.
_CURRENT_S: Final = 60.0
# For this many seconds after a boot, a busy disk and a slow etcd member are normal.
_BOOT_S: Final = 300.0


class SavedTrends(msgspec.Struct, frozen=True):
    cpu: SavedCpu
    disks: dict[str, SavedForecast]
    quick_loops: tuple[str, ...] = ()


class Trends:
    """`step_s` is the time that the latest report covers. It is 0 after a gap in the reports.

    `watched_s` is for how long this controller has had reports from the same run of the agent, without a gap.
    `kills_counted_s` is for how long these reports have also had the kernel's count of OOM kills.
    """

    def __init__(self) -> None:
        self.units = UnitWatch()
        self.workloads = WorkloadWatch()
        self.loops = LoopWatch()
        self.cpu = CpuWatch()
        self.etcd_disk: EtcdDiskWatch | None = None
        self.disk_stalls = DiskStallWatch()
        self.oom = OomHistory()
        self.forecasts: dict[str, DiskForecast] = {}
        # The disks that earlier reports listed, and the latest one does not.
        self.unmounted: set[str] = set()
        self.step_s = self.watched_s = self.kills_counted_s = 0.0
        self.reported_at: float | None = None
        self._valid_until = 0.0
        self._session = ""

    def is_current(self, now: float) -> bool:
        return self.reported_at is not None and now <= self._valid_until

    def observe(self, report: Report, now: float) -> None:
        is_continuous = self.is_current(now)
        self.step_s = now - (self.reported_at or 0.0) if is_continuous else 0.0
        self.watched_s = self.watched_s + self.step_s if is_continuous and report.session == self._session else 0.0
        self.reported_at, self._session = now, report.session
        self._valid_until = now + max(_CURRENT_S, 2 * report.interval_s)
        self.units.observe(report)
        self.workloads.observe(report)
        self.loops.observe(report)
        self.oom.observe(report, now)
        has_count = report.system is not None and report.system.oom_kills is not None
        self.kills_counted_s = min(self.kills_counted_s + self.step_s, self.watched_s) if has_count else 0.0
        self._observe_etcd_disk(report, now)
        if (system := report.system) is None:
            return
        if system.cpu_user is not None and system.cpu_system is not None:
            self.cpu.observe(system.cpu_user + system.cpu_system, self.step_s, now)
        self.disk_stalls.observe(system, self.step_s)
        mounts = (*(disk.mount for disk in system.disks), *(entry.what for entry in system.unread))
        self.unmounted = self.unmounted.union(self.forecasts).difference(mounts)
        self.forecasts = {mount: self.forecasts.get(mount) or DiskForecast() for mount in mounts}
        for disk in system.disks:
            self.forecasts[disk.mount].observe(disk.free_bytes, now)

    def _observe_etcd_disk(self, report: Report, now: float) -> None:
        system = report.system
        if report.etcd is not None and system is not None and system.disk_io and not 0 < system.uptime_s < _BOOT_S:
            self.etcd_disk = self.etcd_disk or EtcdDiskWatch()
            self.etcd_disk.observe(report.etcd, system.disk_io, self.step_s, now)
        elif self.etcd_disk is not None:
            self.etcd_disk.finding = None

    def save(self, now: float) -> SavedTrends:
        """Return what takes long to learn: the usual CPU jobs, the history of the disks, and the pace of loops."""
        disks = {mount: each.save(now) for mount, each in self.forecasts.items()}
        return SavedTrends(self.cpu.save(now), disks, tuple(sorted(self.loops.quick)))

    def restore(self, saved: SavedTrends, now: float) -> None:
        self.cpu.restore(saved.cpu, now)
        self.loops.quick = set(saved.quick_loops)
        self.forecasts = {mount: DiskForecast.restored(each, now) for mount, each in saved.disks.items()}
