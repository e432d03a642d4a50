"""How much more than its own a node has to do: streaming, in a few numbers a node.

The signal is tasks that run or wait, for a core or a disk, per core: the load average's own raw material, without its
minute of delay. A CUSUM (Page, 1954) sums what of it is above `usual` plus an allowance, second by second, and falls to
0 when it is not; above its threshold it is a surge. One sample adds at most a part of the threshold, so that no single
one is.

`usual` is the average of the last quarter of an hour, and on top of it what came at this minute of the last hours, as
cron's jobs do. Neither learns in the first minutes of a surge, so that none becomes usual. Such a job is short: what is
above the average alone for longer is a surge too.

Minutes are the monotonic clock's: where its hour begins does not matter, and no wall clock can jump.
"""

from __future__ import annotations

from array import array
from typing import Final

from vagus_controller.config import Load
from vagus_controller.core.detect.verdict import Hysteresis

# Time constant of the average. Longer: work that begins is a surge for longer.
_USUAL_TAU_S: Final = 900.0
# Tasks per core. A machine that is always this busy is at load, whatever is usual.
_USUAL_MOST: Final = 3.0
# A surge of so long may be the node's new work: it begins to become usual.
_LASTS_S: Final = 900.0
_MINUTES: Final = 60
_MINUTE_S: Final = 60.0
# A job is what a minute has more than the one so many before it: work that stays is none.
_APART: Final = 3
# What came at a minute counts so much an hour later: jobs are not as long each time, and the longest count.
_KEPT: Final = 0.96
# No job of a minute is so long.
_JOB_S: Final = 100.0
# A sample adds at most this part of the threshold: two reports decide.
_SAMPLE_SHARE: Final = 0.6
# Builds run up to 1.5 jobs a core on purpose, beside the usual work: such load is no evidence while all of it stays
# below this multiple of the allowance. Larger spikes are found as quickly.
_BUILD: Final = 1.35


class Surge:
    """`level`, `usual`: tasks per core. `began`: since when there is evidence; None: there is none."""

    __slots__ = (
        "_due", "_high_s", "_minute", "_minute_s", "_minute_sum", "_newest", "_rest", "_sum",
        "active", "average", "began", "level", "minutes", "usual",
    )  # fmt: skip

    def __init__(self, settings: Load, average: float) -> None:
        """`average`: what is known or guessed of it."""
        self.active = False
        self.level = self.usual = self.average = min(average, _USUAL_MOST)
        self.began: float | None = None
        # what came at each minute of an hour
        self.minutes = array("f", [0.0] * _MINUTES)
        self._rest = Hysteresis(settings.exit_for_s, settings.exit_for_s)
        self._sum = self._high_s = 0.0
        # what the newest minutes had more than the average
        self._newest = (0.0,) * _APART
        self._minute = -1
        self._minute_sum = self._minute_s = self._due = 0.0

    def reconfigure(self, settings: Load) -> None:
        """Other thresholds from now on; what was learned stays."""
        self._rest.enter_s = self._rest.leave_s = settings.exit_for_s

    def forget(self) -> None:
        """Drop the evidence: the samples had a gap. What is usual stays."""
        self._sum = self._high_s = 0.0
        self.began = None
        self._rest.forget()

    def update(
        self, settings: Load, level: float, step: float, now: float, *, excused: float = 0.0, builds: bool = False
    ) -> bool:
        """Take a sample that stands for the last `step` seconds. `excused`: tasks per core that are no evidence now,
        and nothing to learn from. `builds`: the load may be a build's."""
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
            # A build is no hourly job, and must not excuse a spike at its minute.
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
            # It has outlasted a gap, or a restart.
            self.began = now
        # Hysteresis that is not active yet: its condition is rest.
        if self._rest.update(above <= settings.exit_per_core, above > settings.exit_per_core, now):
            self.active = False
            self.forget()
        return self.active

    def _turn(self, minute: int) -> None:
        """A minute is over: what it had more than the average is remembered for the next hours'."""
        minutes, before = self.minutes, self._minute
        # A job comes some seconds sooner or later, and takes longer or not. What came in this hour is no excuse yet.
        self._due = max(minutes[minute - 1], minutes[minute], minutes[(minute + 1) % _MINUTES])
        if before >= 0 and self._minute_s > 0.0 and not self.active:
            was = self._minute_sum / self._minute_s
            job, self._newest = was - max(self._newest[0], 0.0), (*self._newest[1:], was)
            minutes[before] = max(job, _KEPT * minutes[before])
        self._minute = minute
        self._minute_sum = self._minute_s = 0.0
