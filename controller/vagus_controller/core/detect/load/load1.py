"""Derives the current number of tasks from load1, the one-minute load average.

Linux updates load1 every 5 s plus one timer tick (kernel/sched/loadavg.c), with this formula:

    new = old · decay + tasks · (1 - decay), where decay = 1884/2048

This module solves the formula for `tasks`, using two consecutive values of load1. The kernel shows only two decimals,
so the result is accurate to about ± 0.12. If an update leaves load1 unchanged, the number of tasks equals load1.

On other systems and in some containers, load1 changes more often than every 5 s. The module then treats load1 as a
continuous one-minute average, and computes `decay` from the elapsed time.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_protocol.load import LOAD1_DECAY

UPDATE_S: Final = 5.004
# If load1 has not changed for this many seconds, the kernel must have updated it to the same value.
_UNCHANGED_S: Final = 7.1
# If load1 changes twice within this many seconds, the system must be computing it continuously. Linux updates load1
# only every 5 s. With a report every 2 s, the changes on Linux appear at least 4 s apart.
_SMOOTH_S: Final = 2.9
_SMOOTH_TAU_S: Final = 60.0
# A report that arrives within this many seconds of the previous one is ignored, because it adds no information.
_MIN_GAP_S: Final = 0.1
# If two samples are more than this many seconds apart, the earlier one is too old for deriving a task count.
_MAX_GAP_S: Final = 60.0


class Load1:
    """Derives the number of tasks from successive values of load1.

    `tasks` is the number derived from the latest update of load1. `recent` holds the numbers from the last three
    updates.
    """

    __slots__ = ("_sampled_at", "_updated_at", "_value", "recent", "tasks")

    def __init__(self) -> None:
        # `_value` is the last load1 value, and `_sampled_at` is when load1 was last sampled. `_updated_at` is the
        # estimated time at which the kernel last recomputed load1.
        self._value: float | None = None
        self._updated_at = self._sampled_at = 0.0
        self.tasks = 0.0
        self.recent: tuple[float, float, float] = (0.0, 0.0, 0.0)

    def reset(self) -> None:
        self._value = None
        self.recent = (0.0, 0.0, 0.0)

    def update(self, load1: float, now: float) -> float:
        """Update `tasks`, the estimated number of active tasks, from a sample of the one-minute load average.

        Return the number of seconds over which the estimate is averaged, or 0.0 if the sample gave no new estimate.
        """
        previous, gap = self._value, now - self._sampled_at
        if previous is not None and 0.0 <= gap < _MIN_GAP_S:
            return 0.0
        self._sampled_at = now
        if previous is None or gap < 0.0 or gap > _MAX_GAP_S:
            self._value, self._updated_at, self.tasks = load1, now, load1
            return 0.0
        since = now - self._updated_at
        if load1 == previous:
            if since < _UNCHANGED_S:
                return 0.0
            covered_s = max(1, round(since / UPDATE_S - 0.4)) * UPDATE_S
            self._updated_at += covered_s
            tasks = load1
        else:
            if since < _SMOOTH_S:
                covered_s, decay = since, math.exp(-since / _SMOOTH_TAU_S)
            else:
                # Count only the kernel's updates since the last sample. Any earlier updates left load1 unchanged, so
                # the number of tasks had not changed yet. Including the earlier updates would distort the result.
                updates = max(1, round(gap / UPDATE_S))
                covered_s, decay = updates * UPDATE_S, LOAD1_DECAY if updates == 1 else LOAD1_DECAY**updates
            tasks = max(0.0, (load1 - previous * decay) / (1.0 - decay))
            self._value, self._updated_at = load1, now
        self.tasks = tasks
        self.recent = (self.recent[1], self.recent[2], tasks)
        return covered_s
