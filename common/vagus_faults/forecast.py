"""Predicts when a disk will be full.

A line through the recent samples would raise an alert for every backup and every image pull. Two more conditions rule
those out:

- The growth is sustained: the disk has grown in each quarter of the window. The slowest quarter must be fast enough.
- The disk is fuller than at any time in the past week. A nightly backup or a rotated log only returns to its old peak.

`bench/detection --health` measures the effect of the constants.
"""

from __future__ import annotations

from array import array
from itertools import pairwise
from math import inf
from typing import Final

from msgspec import Struct

_SAMPLE_S: Final = 300.0
_DAY_S: Final = 86_400.0
_REMEMBERED_DAYS: Final = 8
# Each window is a number of sample periods, and how many seconds it may look ahead. The short one finds a runaway log.
_WINDOWS: Final = ((12, 4800.0), (48, _DAY_S))
# After a day, the peak of a nightly job is known, and the short window may look further ahead.
_LEARNED_WINDOWS: Final = ((12, 3 * 3600.0), _WINDOWS[1])
_MAX_SAMPLES: Final = _WINDOWS[-1][0] + 1


class SavedForecast(Struct, frozen=True):
    """`peaks` and `samples` hold pairs of an age in seconds and the free bytes."""

    peaks: list[tuple[float, float]]
    samples: list[tuple[float, float]]
    full_in_s: float | None


class DiskForecast:
    """`full_in_s` is the expected time until the disk is full, or None if there is no reason for a warning."""

    __slots__ = ("_free", "_lowest_by_day", "_since", "_times", "full_in_s")

    def __init__(self) -> None:
        self.full_in_s: float | None = None
        self._times, self._free = array("d"), array("d")
        # The least free space on each day, among the samples that have left `_free`.
        self._lowest_by_day: dict[int, float] = {}
        # When the history begins.
        self._since = inf

    def observe(self, free_bytes: int, now: float) -> None:
        if self._times and now - self._times[-1] < _SAMPLE_S:
            return
        if len(self._free) == _MAX_SAMPLES:
            self._remember(self._free.pop(0), int(self._times.pop(0) // _DAY_S))
        self._times.append(now)
        self._free.append(free_bytes)
        self._since = min(self._since, self._times[0])
        windows = _LEARNED_WINDOWS if now - self._since >= _DAY_S else _WINDOWS
        if self.full_in_s is not None or any(self._is_filling(*window) for window in windows):
            self.full_in_s = self._estimate()

    def save(self, now: float) -> SavedForecast:
        peaks = [(now - (day + 0.5) * _DAY_S, low) for day, low in self._lowest_by_day.items()]
        samples = [(round(now - at, 0), free) for at, free in zip(self._times, self._free, strict=True)]
        return SavedForecast(peaks, samples, self.full_in_s)

    @classmethod
    def restored(cls, saved: SavedForecast, now: float) -> DiskForecast:
        forecast = cls()
        forecast.full_in_s = saved.full_in_s
        for age_s, free in saved.peaks:
            forecast._remember(free, int((now - age_s) // _DAY_S))
            # A peak's age is that of the middle of its day.
            forecast._since = min(forecast._since, now - age_s + _DAY_S / 2)
        for age_s, free in saved.samples[-_MAX_SAMPLES:]:
            forecast._times.append(now - age_s)
            forecast._free.append(free)
        return forecast

    def forget_peaks(self) -> None:
        """Call this while the disk is full. Such a peak was not harmless, and must not hide the next one."""
        self._lowest_by_day.clear()
        del self._times[:], self._free[:]
        self.full_in_s, self._since = None, inf

    def _remember(self, free: float, day: int) -> None:
        if day not in self._lowest_by_day:
            self._lowest_by_day = {
                key: low for key, low in self._lowest_by_day.items() if day - key <= _REMEMBERED_DAYS
            }
        self._lowest_by_day[day] = min(free, self._lowest_by_day.get(day, inf))

    def _is_filling(self, periods: int, horizon_s: float) -> bool:
        start = len(self._free) - 1 - periods
        if start < 0:
            return False
        quarters = pairwise(range(start, len(self._free), periods // 4))
        if any(self._time_left(first, last) > horizon_s for first, last in quarters):
            return False
        earlier_low = min((*self._free[: start + 1], *self._lowest_by_day.values()))
        return self._free[-1] < earlier_low - (self._free[start] - self._free[-1]) / 2

    def _estimate(self) -> float | None:
        """Return the time left, or None if the growth has ended or space was freed."""
        last = len(self._free) - 1
        recent_s, overall_s = (self._time_left(max(last - periods, 0), last) for periods, _ in _WINDOWS)
        return next((left_s for left_s in (recent_s, overall_s) if left_s <= 2 * _DAY_S), None)

    def _time_left(self, first: int, last: int) -> float:
        """Return how long the free space lasts at the rate between two samples."""
        growth = self._free[first] - self._free[last]
        return self._free[-1] * (self._times[last] - self._times[first]) / growth if growth > 0 else inf
