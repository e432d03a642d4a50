"""Follows a load spike over time, to tell when it has become much higher, and when it is the node's new usual load.

Loads are in tasks per core. The state holds durations but no times, so it can be saved as it is.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from msgspec import Struct

from vagus_controller.config import LoadConfig
from vagus_controller.core.detect.load.surge import MAX_USUAL

# A load is sustained if the mean of each of the last `_PERIODS` periods of `_PERIOD_S` seconds has reached it.
_PERIOD_S: Final = 10.0
_PERIODS: Final = 3
# A sustained load of this multiple of the reported load is a step. What follows within `_RISE_S` seconds is part of it.
_STEP_FACTOR: Final = 1.75
_RISE_S: Final = 60.0
# The reported load falls to the peak of each window of this many seconds, so that an early burst hides no later rise.
# Each step multiplies the window, so that a job that keeps returning on top of the spike is news only a few times.
_WINDOW_S: Final = 900.0
_WINDOW_FACTOR: Final = 4.0
# The time constant, in seconds, of the mean that becomes the usual load.
_MEAN_TAU_S: Final = 600.0
# CPU work is accepted after this many seconds. That is longer than most nightly jobs, and allows for one reminder.
_WORKLOAD_S: Final = 6 * 3600.0
# A load that is too low to start a spike, but too high to end one, is accepted after this many seconds.
_MODERATE_S: Final = 1800.0
# A second that does not count towards these two times cancels this many that did.
_SETBACK: Final = 2.0
# For this many seconds after the threshold was raised, a load below it is accepted at once.
_NEW_THRESHOLD_S: Final = 300.0
# A spike that returns within this many seconds, for example after a reboot, keeps its progress.
_PAUSE_S: Final = 300.0


class Acceptance(Enum):
    """Why a spike's load becomes the usual load."""

    WORKLOAD = auto()
    MODERATE = auto()
    THRESHOLD = auto()


class SpikeProgress(Struct):
    """One node's spike. `steps` counts how often the load has become much higher than the `reported` load."""

    threshold: float
    mean: float
    # The highest sustained load. Until enough periods have passed, it is the load that was sustained so far.
    peak: float
    length_s: float = 0.0
    paused_s: float = 0.0
    # The means of the latest periods, and the period in progress.
    periods: tuple[float, ...] = ()
    period_sum: float = 0.0
    period_s: float = 0.0
    steps: int = 0
    reported: float = 0.0
    rises_for_s: float = _RISE_S
    window_s: float = _WINDOW_S
    window_age_s: float = 0.0
    window_peak: float = 0.0
    workload_s: float = 0.0
    moderate_s: float = 0.0
    new_threshold_for_s: float = 0.0

    @property
    def recent(self) -> float:
        """The mean load of the latest periods."""
        return sum(self.periods) / len(self.periods) if self.periods else self.mean

    @property
    def is_over(self) -> bool:
        return self.paused_s >= _PAUSE_S

    @property
    def codes(self) -> tuple[str, ...]:
        """A problem code for each step. Incidents are stored with these codes."""
        return tuple(f"higher-load-{step + 1}" for step in range(self.steps))

    def pause(self, step_s: float) -> None:
        """Add `step_s` seconds without a spike."""
        self.paused_s += step_s
        self.workload_s = _count(self.workload_s, step_s, counts=False)
        self.moderate_s = 0.0

    def observe(self, settings: LoadConfig, level: float, usual: float, step_s: float, *, is_cpu_work: bool) -> None:
        """Add `step_s` seconds of the spike with the load `level`."""
        self.length_s, self.paused_s = self.length_s + step_s, 0.0
        self.mean += (level - self.mean) * min(step_s / _MEAN_TAU_S, 1.0)
        self.period_sum += level * step_s
        self.period_s += step_s
        if self.period_s >= _PERIOD_S:
            self._end_period(settings)
        is_raised, self.threshold = settings.enter_per_core > self.threshold, settings.enter_per_core
        self.new_threshold_for_s = _NEW_THRESHOLD_S if is_raised else max(self.new_threshold_for_s - step_s, 0.0)
        self.workload_s = _count(self.workload_s, step_s, counts=is_cpu_work and self.mean <= MAX_USUAL)
        self.moderate_s = _count(self.moderate_s, step_s, counts=self.recent <= usual + self.threshold)

    def acceptance(self, settings: LoadConfig, usual: float) -> tuple[Acceptance, float] | None:
        """Return why the spike should end although its load continues, and the new usual load; or else None."""
        if self.new_threshold_for_s and self.recent <= usual + self.threshold:
            return Acceptance.THRESHOLD, self.recent
        if abs(self.recent - self.mean) > settings.exit_per_core / 2:
            return None
        if self.workload_s >= _WORKLOAD_S and self.mean <= MAX_USUAL:
            return Acceptance.WORKLOAD, self.mean
        return (Acceptance.MODERATE, self.recent) if self.moderate_s >= _MODERATE_S else None

    def _end_period(self, settings: LoadConfig) -> None:
        length_s, had_enough = self.period_s, len(self.periods) == _PERIODS
        # A rare report covers several periods, but one report alone is never a sustained load.
        means = (self.period_sum / length_s,) * min(int(length_s // _PERIOD_S), _PERIODS - 1)
        self.periods = (*self.periods, *means)[-_PERIODS:]
        self.period_sum = self.period_s = 0.0
        sustained = min(self.periods)
        self.peak = max(self.peak, sustained) if had_enough else sustained
        if self.rises_for_s > 0.0:
            self.rises_for_s -= length_s
            self.reported = max(self.reported, sustained) if had_enough else sustained
        elif sustained >= max(_STEP_FACTOR * self.reported, self.reported + settings.enter_per_core):
            self.steps += 1
            self.reported, self.rises_for_s, self.workload_s = sustained, _RISE_S, 0.0
            self.window_s, self.window_age_s = self.window_s * _WINDOW_FACTOR, 0.0
        self.window_peak = max(self.window_peak, sustained)
        self.window_age_s += length_s
        if self.window_age_s >= self.window_s:
            self.reported = min(self.reported, self.window_peak)
            self.window_age_s = self.window_peak = 0.0


def _count(total_s: float, step_s: float, *, counts: bool) -> float:
    return total_s + step_s if counts else max(total_s - _SETBACK * step_s, 0.0)
