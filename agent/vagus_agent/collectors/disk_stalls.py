"""Measures how long the disks of an etcd member stall.

A report's mean latency hides a stall: one request of 7 s among 500 quick ones adds only 14 ms. This module therefore
looks for intervals in which a busy disk completes next to nothing, also while the node holds its reports back.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

from vagus_protocol.health import DISK_STALL_S, DISK_STALLS_WITHIN_S

_BUSY_SHARE: Final = 0.9
# Seconds for which reports carry a stall. This outlasts the interval of a calm node.
_REPORT_S: Final = 15.0
# A disk that has been unused for this many seconds may be waking from standby, and does not hold etcd's data.
_UNUSED_S: Final = 60.0
_MAX_STALLS: Final = 32


class _Reading(NamedTuple):
    at: float
    requests: int
    wait_s: float
    busy_s: float


class _StallTimer:
    def __init__(self) -> None:
        # The end and the length of each stall. A tuple, because another thread reads it.
        self.stalls: tuple[tuple[float, float], ...] = ()
        self._readings: deque[_Reading] = deque(maxlen=3)
        # The last three readings from before the current stall filled a whole interval.
        self._start: tuple[_Reading, ...] | None = None
        self._used_at = -inf

    def observe(self, new: _Reading) -> None:
        if not self._readings:
            self._readings.extend((new, new))
        else:
            last = self._readings[-1]
            earlier, before, first = self._start or self._readings
            is_busy = new.busy_s - last.busy_s >= _BUSY_SHARE * (new.at - last.at) > 0.0
            if is_busy and new.requests - first.requests <= 1 and first.at - self._used_at <= _UNUSED_S:
                self._start = earlier, before, first
            else:
                # The first and the last interval also have ordinary requests.
                usual_s = (before.busy_s - earlier.busy_s) / max(before.requests - earlier.requests, 1)
                busy_s = max(
                    new.busy_s - before.busy_s - usual_s * (new.requests - before.requests), last.at - first.at
                )
                # Some drivers call an idle disk busy, and parallel requests multiply the wait.
                length_s = min(busy_s, new.wait_s - before.wait_s)
                if self._start is not None and length_s >= DISK_STALL_S:
                    self.stalls = (*self.stalls[1 - _MAX_STALLS :], (new.at, round(length_s, 1)))
                self._start = None
            if new.requests != last.requests:
                self._used_at = new.at
        self._readings.append(new)


class DiskStalls:
    def __init__(self) -> None:
        self._timers: defaultdict[str, _StallTimer] = defaultdict(_StallTimer)

    def observe(self, diskstats: str, devices: Collection[str], now: float) -> None:
        """Process the content of /proc/diskstats."""
        for row in map(str.split, diskstats.splitlines()):
            with suppress(ValueError, IndexError):
                if row[2] in devices:
                    reads, read_ms, writes, write_ms, busy_ms = (int(row[column]) for column in (3, 6, 7, 10, 12))
                    self._timers[row[2]].observe(
                        _Reading(now, reads + writes, (read_ms + write_ms) / 1000, busy_ms / 1000)
                    )

    def latest_s(self, device: str, now: float) -> float | None:
        return max(self._lengths(device, now - _REPORT_S), default=None)

    def repeated(self, now: float) -> dict[str, float]:
        """Return the longest stall of each disk that keeps stalling."""
        lengths = {device: self._lengths(device, now - DISK_STALLS_WITHIN_S) for device in self._timers}
        return {device: max(each) for device, each in lengths.items() if len(each) > 1}

    def _lengths(self, device: str, since: float) -> list[float]:
        timer = self._timers.get(device)
        return [length_s for at, length_s in timer.stalls if at >= since] if timer else []
