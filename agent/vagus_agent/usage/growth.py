"""Finds the workload that has caused the latest rise of a machine's memory."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_protocol.messages import MemoryGrowth

# The machine's memory is divided into this many levels. A rise counts once it has skipped one.
LEVELS: Final = 20
# A workload is named if it accounts for this share of the rise.
_MIN_SHARE: Final = 0.4
# A workload that has shrunk stays named for this many seconds, because the kernel may have killed it.
_ENDED_S: Final = 600.0


class _MemoryLevel(NamedTuple):
    at: float
    used: int
    workloads: Mapping[str, int]


class GrowthWatch:
    """Keeps the latest reading at each level below the present one, so it finds a rise of seconds or of weeks."""

    def __init__(self) -> None:
        self._readings: dict[int, _MemoryLevel] = {}
        self._last: MemoryGrowth | None = None
        self._last_at = 0.0

    def observe(self, used: int, total: int, workloads: Mapping[str, int], now: float) -> MemoryGrowth | None:
        level = used * LEVELS // total
        self._readings = {lower: each for lower, each in self._readings.items() if lower < level}
        start = self._readings.get(max((lower for lower in self._readings if lower < level - 1), default=-1))
        self._readings[level] = _MemoryLevel(now, used, workloads)
        last = self._last if now - self._last_at < _ENDED_S else None
        has_shrunk = last is not None and workloads.get(last.name, 0) < last.to_bytes - last.by_bytes / 2
        if start is not None and workloads:
            by, name = max((size - start.workloads.get(name, 0), name) for name, size in workloads.items())
            if by >= _MIN_SHARE * (used - start.used) and not (has_shrunk and last and start.at < self._last_at):
                within_s = float(round(now - start.at))
                self._last = MemoryGrowth(name=name, by_bytes=by, to_bytes=workloads[name], within_s=within_s)
                self._last_at = now
                return self._last
        return replace(last, has_ended=True) if last is not None and has_shrunk else None
