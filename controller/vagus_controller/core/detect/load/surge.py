"""Detects that a node is much busier than usual, from a stream of samples and with constant memory.

The signal is the number of tasks per core that are running, or waiting for a core or a disk. This is the input of the
load average, without its one-minute delay. A CUSUM (Page, 1954) accumulates the excess over `usual` plus an allowance,
and falls back to 0 without excess. A sum above the threshold is a surge. One sample can add only part of the threshold,
so no single sample causes a surge.

`usual` is the average of the last 15 minutes, plus the extra load seen at this minute of recent hours, such as cron
jobs. Neither part learns during the first minutes of a surge, so that a surge does not become the baseline. Hourly jobs
are assumed to be short: load that stays above the plain average for longer is a surge too.

Minutes are counted on the monotonic clock, because the start of the hour is irrelevant and that clock cannot jump.
"""

from __future__ import annotations

from array import array
from typing import Final

from vagus_controller.config import Load
from vagus_controller.core.detect.verdict import Hysteresis

# Time constant of the baseline average in seconds. With a higher value, new work counts as a surge for longer.
_USUAL_TAU_S: Final = 900.0
# Upper limit of the baseline in tasks per core. A machine that is always this busy is overloaded, even if that is
# usual.
_USUAL_MOST: Final = 3.0
# After this many seconds, a surge may be the node's new normal, so the baseline starts to learn it.
_LASTS_S: Final = 900.0
_MINUTES: Final = 60
_MINUTE_S: Final = 60.0
# An hourly job is measured as a minute's load above the load this many minutes earlier, so lasting work is not mistaken
# for a job.
_APART: Final = 3
# Hourly decay factor for the remembered load of each minute. Jobs vary in length, so the longest recent run is kept.
_KEPT: Final = 0.96
# Load above the plain average for this many seconds is a surge, because no hourly job is expected to last that long.
_JOB_S: Final = 100.0
# Largest fraction of the threshold that one sample can add, so that a surge needs at least two reports.
_SAMPLE_SHARE: Final = 0.6
# Builds deliberately run up to 1.5 jobs per core on top of the usual work. Such load is ignored while the total stays
# below this multiple of the allowance. Larger spikes are detected just as quickly.
_BUILD: Final = 1.35


class Surge:
    """The surge detector for one node.

    `level` and `usual` are in tasks per core. `began` is when evidence of a surge first appeared, or None if there is
    none.
    """

    __slots__ = (
        "_due", "_high_s", "_minute", "_minute_s", "_minute_sum", "_newest", "_rest", "_sum",
        "active", "average", "began", "level", "minutes", "usual",
    )  # fmt: skip

    def __init__(self, settings: Load, average: float) -> None:
        """`average` is the node's known or estimated baseline, in tasks per core."""
        self.active = False
        self.level = self.usual = self.average = min(average, _USUAL_MOST)
        self.began: float | None = None
        # The extra load that was seen at each minute of the hour.
        self.minutes = array("f", [0.0] * _MINUTES)
        self._rest = Hysteresis(settings.exit_for_s, settings.exit_for_s)
        self._sum = self._high_s = 0.0
        # The load above the average in each of the last few minutes.
        self._newest = (0.0,) * _APART
        self._minute = -1
        self._minute_sum = self._minute_s = self._due = 0.0

    def reconfigure(self, settings: Load) -> None:
        """Apply new thresholds, keeping the learned baseline."""
        self._rest.enter_s = self._rest.leave_s = settings.exit_for_s

    def forget(self) -> None:
        """Discard the evidence of a surge, for example after a gap in the samples. The baseline is kept."""
        self._sum = self._high_s = 0.0
        self.began = None
        self._rest.forget()

    def update(
        self, settings: Load, level: float, step: float, now: float, *, excused: float = 0.0, builds: bool = False
    ) -> bool:
        """Process a sample that covers the last `step` seconds, and return whether there is a surge.

        `excused` is the number of tasks per core to ignore; while it is not 0, the baseline does not learn. `builds` is
        True if the load may come from a build.
        """
        self.level = level
        minute = int(now // _MINUTE_S) % _MINUTES
        if minute != self._minute:
            self._turn(minute)
        self.usual = min(self.average + self._due, _USUAL_MOST)
        above = level - excused - self.usual
        more = level - excused - self.average
        builds = builds and level < _BUILD * settings.enter_per_core
        if not excused and (not self.active or (self.began is not None and now - self.began > _LASTS_S)):
            self.average = min(self.average + more * min(step / _USUAL_TAU_S, 1.0), _USUAL_MOST)
            # Do not learn a build as an hourly job, or it would hide a spike at the same minute of a later hour.
            self._minute_sum += 0.0 if builds else more * step
            self._minute_s += step
        if self.active:
            return self._ends(settings, above, now)
        allowed = settings.enter_per_core
        enough = allowed * settings.enter_for_s
        if builds:
            allowed *= _BUILD
        self._sum = max(0.0, self._sum + min((above - allowed) * step, _SAMPLE_SHARE * enough))
        self._high_s = max(0.0, self._high_s + (step if more > allowed else -step))
        if self._sum == 0.0 and self._high_s == 0.0:
            self.began = None
        elif self.began is None:
            self.began = now - step
        if self._sum >= enough or self._high_s >= _JOB_S:
            self.active = True
            self._rest = Hysteresis(settings.exit_for_s, settings.exit_for_s)
        return self.active

    def _ends(self, settings: Load, above: float, now: float) -> bool:
        if self.began is None:
            # The surge has continued across a gap in the samples or a restart, so its start time was lost.
            self.began = now
        # `_rest` is inverted: it becomes active once the load has stayed low for long enough.
        if self._rest.update(above <= settings.exit_per_core, above > settings.exit_per_core, now):
            self.active = False
            self.forget()
        return self.active

    def _turn(self, minute: int) -> None:
        """Start a new minute, and remember the finished minute's extra load for the following hours."""
        minutes, before = self.minutes, self._minute
        # Include the neighbouring minutes, because a job's start and length vary. Do this before storing the finished
        # minute, so that only earlier hours count.
        self._due = max(minutes[minute - 1], minutes[minute], minutes[(minute + 1) % _MINUTES])
        if before >= 0 and self._minute_s > 0.0 and not self.active:
            was = self._minute_sum / self._minute_s
            job, self._newest = was - max(self._newest[0], 0.0), (*self._newest[1:], was)
            minutes[before] = max(job, _KEPT * minutes[before])
        self._minute = minute
        self._minute_sum = self._minute_s = 0.0
