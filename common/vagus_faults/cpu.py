"""Detects that all of a node's cores have been busy for longer than its usual jobs take.

One runaway process per core gives a load of about 1 per core, which is too low for a load spike.
`bench/detection --health` measures the effect of the constants.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from vagus_protocol.load import SATURATED_CPU

# A busy period is unusual after this many seconds, or after `_USUAL_FACTOR` times the node's longest recent job.
_MIN_BUSY_S: Final = 3600.0
_USUAL_FACTOR: Final = 1.5
# A period that was longer than this many seconds was a fault, and is not remembered as a job.
_MAX_JOB_S: Final = 4 * 3600.0
# Remember past jobs for long enough that a monthly job counts as usual.
_REMEMBER_S: Final = 35 * 86_400.0
# A busy period ends once the time below `_IDLE_SHARE` outweighs the busy time by this many seconds.
_PAUSE_S: Final = 120.0
_IDLE_SHARE: Final = 0.8
# A busy period of this many seconds is the node's workload. That outlasts a longer pause, such as a nightly restart.
_WORKLOAD_S: Final = 12 * 3600.0
_WORKLOAD_PAUSE_S: Final = 3600.0
# A second of rest makes up for this many busy seconds, so a node that is idle a fifth of the time has no busy period.
_REST_WEIGHT: Final = 5


class SavedCpu(Struct, frozen=True):
    """`jobs` holds the age and the length of each job, in seconds."""

    busy_s: float
    limit_s: float
    jobs: list[tuple[float, float]]


class CpuWatch:
    """`busy_s` is the length of the current busy period."""

    __slots__ = ("_is_saturated", "_jobs", "_limit_s", "_rest_s", "busy_s")

    def __init__(self) -> None:
        self.busy_s = self._rest_s = 0.0
        self._limit_s, self._is_saturated = _MIN_BUSY_S, False
        # The end and the length of each recent job that raises the limit.
        self._jobs: list[tuple[float, float]] = []

    @property
    def is_unusual(self) -> bool:
        """Whether an unusually long busy period continues right now. After a pause, it must first make up for that."""
        return self.busy_s >= self._limit_s and self._is_saturated and not self._rest_s

    @property
    def is_workload(self) -> bool:
        return self.busy_s >= _WORKLOAD_S

    def save(self, now: float) -> SavedCpu:
        return SavedCpu(self.busy_s, self._limit_s, [(now - at, length) for at, length in self._jobs])

    def restore(self, saved: SavedCpu, now: float) -> None:
        self.busy_s, self._limit_s = saved.busy_s, saved.limit_s
        self._jobs = [(now - age_s, length) for age_s, length in saved.jobs]

    def observe(self, share: float, step_s: float, now: float) -> None:
        """Add `step_s` seconds in which `share` of the CPU time was used."""
        self._is_saturated = share >= SATURATED_CPU
        if self._is_saturated:
            if not self.busy_s:
                self._jobs = [job for job in self._jobs if now - job[0] <= _REMEMBER_S]
                self._limit_s = max((_USUAL_FACTOR * length for _, length in self._jobs), default=_MIN_BUSY_S)
            self.busy_s += step_s
            self._rest_s = max(self._rest_s - step_s / _REST_WEIGHT, 0.0)
        elif self.busy_s and (share < _IDLE_SHARE or self.busy_s < self._limit_s):
            self._rest_s += step_s
            if self._rest_s >= (_WORKLOAD_PAUSE_S if self.is_workload else _PAUSE_S):
                if _MIN_BUSY_S / _USUAL_FACTOR < self.busy_s <= _MAX_JOB_S:
                    self._jobs.append((now, self.busy_s))
                self.busy_s = self._rest_s = 0.0
