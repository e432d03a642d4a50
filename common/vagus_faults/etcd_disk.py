"""Detects that a node's disk is too slow for its etcd member, which syncs every write.

The reports do not say which disk holds etcd's data. A disk is therefore blamed only if etcd suffers at the same moment,
or if no other disk is written to. A disk that moves much data has a long queue, so its latency alone proves nothing.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from vagus_protocol.health import DISK_STALL_S, DISK_STALLS_WITHIN_S
from vagus_protocol.messages import DiskIo, Etcd

# While etcd suffers, a latency of this many seconds already counts as a stall.
_HARMFUL_S: Final = 0.5
# Signs of a stall within this many seconds belong together.
_SAME_STALL_S: Final = 20.0
# A disk is too slow if its latency stays at the first number of seconds for the second. Good SD cards take a tenth.
_SLOW_S, _SLOW_FOR_S = 0.2, 900.0
_WORKING_BPS: Final = 1e6
_BUSY_SHARE: Final = 0.9
# A disk that was written to within this many seconds may hold etcd's data.
_WRITTEN_S: Final = 60.0


class SlowEtcdDisk(NamedTuple):
    device: str
    latency_s: float


class EtcdDiskWatch:
    """`finding` is set while the disk stalls or has stayed slow. `is_confirmed` is false for a single stall."""

    def __init__(self) -> None:
        self.finding: SlowEtcdDisk | None = None
        self.is_confirmed = False
        self._term: int | None = None
        self._written_at: dict[str, float] = {}
        # For how many seconds each disk has been busy without completing a request.
        self._hanging_s: dict[str, float] = {}
        # The worst sample of the latest delay, and of all stalls in a row. A new stall looks short at first.
        self._worst = self._longest = SlowEtcdDisk("", 0.0)
        self._delayed_at = self._suffered_at = self._stalled_at = self._previous_stall_at = -math.inf
        self._slow_s = 0.0

    def observe(self, etcd: Etcd, disks: tuple[DiskIo, ...], step_s: float, now: float) -> None:
        self._observe_member(etcd, now)
        self._observe_disks(disks, step_s, now)
        # A disk without writes may be waking from standby, which does not delay etcd.
        disk = max([each for each in disks if each.device in self._written_at] or disks, key=self._latency_s)
        sample = SlowEtcdDisk(disk.device, self._latency_s(disk))
        is_certain = self._written_at.keys() <= {disk.device} and disk.read_bps + disk.write_bps < _WORKING_BPS
        if sample.latency_s >= _HARMFUL_S:
            if now - self._delayed_at > _SAME_STALL_S or sample.latency_s > self._worst.latency_s:
                self._worst = sample
            self._delayed_at = now
        is_harmful = now - min(self._delayed_at, self._suffered_at) <= _SAME_STALL_S
        is_stalled = is_harmful or (is_certain and sample.latency_s >= DISK_STALL_S)
        if is_stalled:
            if now - self._stalled_at > DISK_STALLS_WITHIN_S or self._worst.latency_s > self._longest.latency_s:
                self._longest = self._worst
            if now - self._stalled_at > step_s + _SAME_STALL_S / 2:
                self._previous_stall_at = self._stalled_at
            self._stalled_at = now
        is_slow = is_stalled or (is_certain and sample.latency_s >= _SLOW_S)
        self._slow_s = min(max(self._slow_s + (step_s if is_slow else -step_s), 0.0), _SLOW_FOR_S)
        stays_slow = is_slow and self._slow_s >= _SLOW_FOR_S
        self.finding = self._longest if is_stalled else sample if stays_slow else None
        self.is_confirmed = stays_slow or now - self._previous_stall_at <= DISK_STALLS_WITHIN_S

    def _observe_member(self, etcd: Etcd, now: float) -> None:
        has_elected = None not in (self._term, etcd.term) and etcd.term != self._term
        self._term = self._term if etcd.term is None else etcd.term
        if has_elected or etcd.fault == "late" or etcd.read_error or (etcd.read_s or 0.0) >= _HARMFUL_S:
            self._suffered_at = now

    def _observe_disks(self, disks: tuple[DiskIo, ...], step_s: float, now: float) -> None:
        self._written_at = {device: at for device, at in self._written_at.items() if now - at <= _WRITTEN_S}
        self._written_at |= {disk.device: now for disk in disks if disk.write_bps}
        self._hanging_s = {
            disk.device: self._hanging_s.get(disk.device, 0.0) + step_s
            for disk in disks
            if disk.await_s is None and (disk.busy or 0.0) >= _BUSY_SHARE
        }

    def _latency_s(self, disk: DiskIo) -> float:
        return max(disk.await_s or 0.0, disk.stall_s or 0.0, self._hanging_s.get(disk.device, 0.0))
