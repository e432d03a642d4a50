"""Estimates the run queue that a virtual machine's usual work builds up while its host steals CPU time.

With a usual demand of d cores and a steal fraction s, the remaining cores have the utilisation
u = d / (cores · (1 - s)). The mean queue length is u² / (1 - u) (M/M/1), and a queue of a few times that length does
not indicate new work. This queue is ignored only where steal is routine, and only for a limited time: the first
episodes, and any long one, are still reported.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_protocol.messages import System

# A steal episode is a period with at least this share of CPU steal. It ends after `_DRAIN_S` with less steal, which
# gives the run queue time to drain.
_MIN_STEAL_SHARE: Final = 0.25
_DRAIN_S: Final = 60.0
_MAX_EPISODE_S: Final = 900.0
# A node's CPU steal counts as routine once the node has had more than this many episodes within about a day.
_ROUTINE_EPISODES: Final = 5.0
_FORGET_TAU_S: Final = 86_400.0
# Multiple of the mean queue length that is ignored during steal. A higher value tolerates more random peaks, but hides
# larger spikes.
_PEAK_FACTOR: Final = 3.0
_MAX_UTILISATION: Final = 0.95


class Steal:
    """Tracks CPU steal on one node. `episodes` counts recent steal episodes, with older ones weighted less."""

    __slots__ = ("_last_seen_at", "_queue", "_started_at", "episodes")

    def __init__(self) -> None:
        self.episodes = self._queue = 0.0
        self._started_at = self._last_seen_at = -math.inf

    def update(self, system: System, tasks: float, usual_tasks: float, step: float, now: float) -> float:
        """Process a sample, and return the number of tasks that routine CPU steal explains."""
        self.episodes *= max(0.0, 1.0 - step / _FORGET_TAU_S)
        steal, drained = system.cpu_steal or 0.0, now - self._last_seen_at > _DRAIN_S
        # Never ignore more tasks than are still present. Otherwise, once the queue has drained, the allowance would
        # hide new load.
        self._queue = 0.0 if drained else min(self._queue, tasks)
        if steal >= _MIN_STEAL_SHARE:
            if drained:
                self.episodes, self._started_at = self.episodes + 1.0, now
            self._last_seen_at = now
            available_cores = system.cores * (1.0 - steal)
            utilisation = (
                usual_tasks / available_cores if usual_tasks < _MAX_UTILISATION * available_cores else _MAX_UTILISATION
            )
            self._queue = max(self._queue, _PEAK_FACTOR * utilisation**2 / (1.0 - utilisation))
        return self._queue if self.episodes > _ROUTINE_EPISODES and now - self._started_at < _MAX_EPISODE_S else 0.0
