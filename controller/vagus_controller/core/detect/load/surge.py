"""Detects a surge: a period in which a node is much busier than usual. Memory use per node is constant.

Each sample is the number of tasks per core that are running, or waiting for a core or a disk. The kernel computes its
load average from the same number, but the average lags by a minute.

The detector uses a cumulative sum (CUSUM; Page, 1954). The load may exceed the usual load by `enter_per_core`. Load
above this limit increases the sum, and load below the limit decreases the sum, down to 0. A surge begins when the sum
reaches a threshold. One sample can add only part of the threshold, so a single sample never causes a surge.

The usual load (`usual`, also called the baseline) is the sum of two parts:

- `average` is the average load of the last 15 minutes.
- `minutes` holds the extra load seen at each minute of recent hours, such as the load of hourly cron jobs.

Neither part is updated during a surge, so a surge ends only when the load falls or is accepted. Hourly jobs are
assumed to be short. Load that stays far above `average` for `_MAX_JOB_S` seconds is a surge at any minute.

Minutes are counted on the monotonic clock, which cannot jump. It does not matter when the real hour starts.
"""

from __future__ import annotations

from array import array
from typing import Final

from vagus_controller.config import LoadConfig
from vagus_controller.core.detect.verdict import Hysteresis

# Time constant of the baseline average in seconds. With a higher value, new work counts as a surge for longer.
_USUAL_TAU_S: Final = 900.0
# Upper limit of the baseline in tasks per core. A machine that is always this busy is overloaded, and must not learn
# that load as normal.
MAX_USUAL: Final = 3.0
_MINUTES: Final = 60
_MINUTE_S: Final = 60.0
# The load of an hourly job is the current load minus the load this many minutes earlier. The subtraction keeps work
# that was already running from being mistaken for an hourly job.
_JOB_LOOKBACK_MINUTES: Final = 3
# Each hour, the extra load remembered for each minute is multiplied by this factor. The decay is slow because jobs vary
# in length, and the longest recent run should still count as usual.
_HOURLY_DECAY: Final = 0.96
# Load that stays high for this many seconds is a surge even at the time of an hourly job, because such jobs are
# expected to be shorter.
_MAX_JOB_S: Final = 100.0
# A surge begins when the accumulated excess load reaches a threshold. One sample can contribute at most this fraction
# of the threshold, so a surge takes at least two reports.
_SAMPLE_SHARE: Final = 0.6
# A parallel software build deliberately runs up to 1.5 jobs per core on top of the usual work. So a load that looks
# like a build may reach this multiple of `enter_per_core` without counting as a surge. A higher load is detected
# without extra delay.
_BUILD_FACTOR: Final = 1.35


class Surge:
    """The surge detector for one node.

    `level` and `usual` are in tasks per core. `started_at` is when evidence of a surge first appeared, or None if there
    is none.
    """

    __slots__ = (
        "_high_s",
        "_hourly_load",
        "_minute",
        "_minute_s",
        "_minute_sum",
        "_recent_minutes",
        "_recovery",
        "_sum",
        "active",
        "average",
        "level",
        "minutes",
        "started_at",
        "usual",
    )  # fmt: skip

    def __init__(self, settings: LoadConfig, average: float) -> None:
        """Start from the baseline `average`, a known or estimated load in tasks per core."""
        self.active = False
        self.level = self.usual = self.average = min(average, MAX_USUAL)
        self.started_at: float | None = None
        # The extra load that was seen at each minute of the hour.
        self.minutes = array("f", [0.0] * _MINUTES)
        self._recovery = Hysteresis(settings.exit_for_s, settings.exit_for_s)
        self._sum = self._high_s = 0.0
        # The load above the average in each of the last few minutes.
        self._recent_minutes = (0.0,) * _JOB_LOOKBACK_MINUTES
        self._minute = -1
        self._minute_sum = self._minute_s = self._hourly_load = 0.0

    def reconfigure(self, settings: LoadConfig) -> None:
        """Apply new thresholds, keeping the learned baseline."""
        self._recovery.enter_s = self._recovery.leave_s = settings.exit_for_s

    def reset(self) -> None:
        """Discard the evidence of a surge, for example after a gap in the samples. The baseline is kept."""
        self._sum = self._high_s = 0.0
        self.started_at = None
        self._recovery.reset()

    def accept(self, level: float) -> None:
        """End the surge, and make `level` the baseline."""
        self.active = False
        self.usual = self.average = min(level, MAX_USUAL)
        self.reset()

    def update(
        self,
        settings: LoadConfig,
        level: float,
        step: float,
        now: float,
        *,
        excused: float = 0.0,
        builds: bool = False,
        holds: bool = False,
    ) -> bool:
        """Process a sample that covers the last `step` seconds, and return whether there is a surge.

        `level` is the load in tasks per core, and `excused` is the part of `level` to ignore. The baseline is updated
        only while `excused` is 0. `builds` is True if the load may come from a software build. A surge cannot end
        while `holds` is True.
        """
        self.level = level
        minute = int(now // _MINUTE_S) % _MINUTES
        if minute != self._minute:
            self._start_minute(minute)
        self.usual = min(self.average + self._hourly_load, MAX_USUAL)
        above_usual = level - excused - self.usual
        above_average = level - excused - self.average
        builds = builds and level < _BUILD_FACTOR * settings.enter_per_core
        if not excused and not self.active:
            self.average = min(self.average + above_average * min(step / _USUAL_TAU_S, 1.0), MAX_USUAL)
            # Do not record a software build as an hourly job. The recorded load would hide a real spike at the same
            # minute of a later hour.
            self._minute_sum += 0.0 if builds else above_average * step
            self._minute_s += step
        if self.active:
            # The start of this surge may be remembered as an hourly job, which must not end it an hour later.
            return self._check_recovery(above_average <= settings.exit_per_core and not holds, now)
        allowed = settings.enter_per_core
        threshold = allowed * settings.enter_for_s
        if builds:
            allowed *= _BUILD_FACTOR
        self._sum = max(0.0, self._sum + min((above_usual - allowed) * step, _SAMPLE_SHARE * threshold))
        self._high_s = max(0.0, self._high_s + (step if above_average > allowed else -step))
        if self._sum == 0.0 and self._high_s == 0.0:
            self.started_at = None
        elif self.started_at is None:
            self.started_at = now - step
        if self._sum >= threshold or self._high_s >= _MAX_JOB_S:
            self.active = True
            self._recovery = Hysteresis(settings.exit_for_s, settings.exit_for_s)
        return self.active

    def _check_recovery(self, is_low: bool, now: float) -> bool:
        if self.started_at is None:
            # The surge has continued across a gap in the samples or a restart, so its start time was lost.
            self.started_at = now
        # `_recovery` tracks the end of the surge: it becomes active once the load has stayed low for long enough.
        if self._recovery.update(is_low, not is_low, now):
            self.active = False
            self.reset()
        return self.active

    def _start_minute(self, minute: int) -> None:
        """Start a new minute, and remember the finished minute's extra load for the following hours."""
        minutes, previous = self.minutes, self._minute
        # An hourly job varies in its start and length, so expect the highest load of this minute and the two
        # neighbouring minutes. Read these values before storing the minute that just ended, so that they come only from
        # earlier hours.
        self._hourly_load = max(minutes[minute - 1], minutes[minute], minutes[(minute + 1) % _MINUTES])
        if previous >= 0 and self._minute_s > 0.0 and not self.active:
            mean = self._minute_sum / self._minute_s
            job, self._recent_minutes = mean - max(self._recent_minutes[0], 0.0), (*self._recent_minutes[1:], mean)
            minutes[previous] = max(job, _HOURLY_DECAY * minutes[previous])
        self._minute = minute
        self._minute_sum = self._minute_s = 0.0
