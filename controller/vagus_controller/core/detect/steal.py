"""The queue that a virtual machine's usual work forms while its host takes the CPU.

With usual demand d (in cores) and steal s, the remaining cores are busy for the share u = d / (cores · (1 - s)). A
queue's mean length is u² / (1 - u) (M/M/1); a few times that is no new work. It is excused only where steal is routine,
and not for long: the first episodes, and one that lasts, are reported.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_protocol.messages import System

# An episode is steal of this share, with gaps shorter than the time in which its queue drains.
_SHARE: Final = 0.25
_DRAIN_S: Final = 60.0
_LONGEST_S: Final = 900.0
# Steal is routine from the sixth episode within about a day.
_ROUTINE: Final = 5.0
_FORGET_TAU_S: Final = 86_400.0
# Raising it excuses more of a queue's random peaks, and hides larger spikes during steal.
_PEAKS: Final = 3.0
_BUSIEST: Final = 0.95


class Steal:
    """`episodes`: their recent number; older ones count less."""

    __slots__ = ("_began", "_last", "_queue", "episodes")

    def __init__(self) -> None:
        self.episodes = self._queue = 0.0
        self._began = self._last = -math.inf

    def excused(self, system: System, tasks: float, usual_tasks: float, step: float, now: float) -> float:
        """Take a sample; the number of tasks that routine steal explains."""
        self.episodes *= max(0.0, 1.0 - step / _FORGET_TAU_S)
        steal, calm = system.cpu_steal or 0.0, now - self._last > _DRAIN_S
        # What has drained is not excused again.
        self._queue = 0.0 if calm else min(self._queue, tasks)
        if steal >= _SHARE:
            if calm:
                self.episodes, self._began = self.episodes + 1.0, now
            self._last = now
            left = system.cores * (1.0 - steal)
            busy = usual_tasks / left if usual_tasks < _BUSIEST * left else _BUSIEST
            self._queue = max(self._queue, _PEAKS * busy**2 / (1.0 - busy))
        return self._queue if self.episodes > _ROUTINE and now - self._began < _LONGEST_S else 0.0
