"""Recovers the current number of tasks from the one-minute load average.

Every 5 s plus one tick, the kernel computes load1 ← load1 · e + tasks · (1 - e), with e = 1884/2048
(kernel/sched/loadavg.c), and shows it with two decimals. Two consecutive values therefore give the task count to about
± 0.12. If the value stays the same across an update, it equals the count.

A value that changes more often is not Linux's, but a continuous one-minute average (other systems, containers), and is
inverted as such.
"""

from __future__ import annotations

import math
from typing import Final

UPDATE_S: Final = 5.004
_DECAY: Final = 1884 / 2048
# If load1 has not changed for this many seconds, a kernel update must have happened and left it the same.
_UNCHANGED_S: Final = 7.1
# If load1 changes twice within this many seconds, the system computes it continuously. Linux updates it only every 5 s,
# which reports sent every 2 s show as changes at least 4 s apart.
_SMOOTH_S: Final = 2.9
_SMOOTH_TAU_S: Final = 60.0
# A report that arrives within this many seconds of the previous one is ignored, because it adds no information.
_MIN_GAP_S: Final = 0.1
# After a gap of more than this many seconds, the previous load1 is too old to derive a task count from.
_MAX_GAP_S: Final = 60.0


class Load1:
    """Derives task counts from successive load1 values.

    `tasks` is the count at the newest update, and `recent` holds the counts at the three newest updates.
    """

    __slots__ = ("_sampled_at", "_updated_at", "_value", "recent", "tasks")

    def __init__(self) -> None:
        # `_value` is the last load1, `_updated_at` the time of the last counted update, and `_sampled_at` the time of
        # the last sample.
        self._value: float | None = None
        self._updated_at = self._sampled_at = 0.0
        self.tasks = 0.0
        self.recent: tuple[float, float, float] = (0.0, 0.0, 0.0)

    def reset(self) -> None:
        self._value = None
        self.recent = (0.0, 0.0, 0.0)

    def update(self, load1: float, now: float) -> float:
        """Process a load1 sample.

        Return the number of seconds that the new task count covers, or 0.0 if there is no new count.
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
                # Count only the kernel updates since the last sample. Earlier updates left load1 unchanged, so they saw
                # the old number of tasks, and including them would distort the new number.
                updates = max(1, round(gap / UPDATE_S))
                covered_s, decay = updates * UPDATE_S, _DECAY if updates == 1 else _DECAY**updates
            tasks = max(0.0, (load1 - previous * decay) / (1.0 - decay))
            self._value, self._updated_at = load1, now
        self.tasks = tasks
        self.recent = (self.recent[1], self.recent[2], tasks)
        return covered_s
