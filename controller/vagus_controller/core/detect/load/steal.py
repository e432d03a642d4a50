"""Estimates how many of a virtual machine's waiting tasks are explained by CPU steal.

CPU steal is the time during which the host gives the machine's cores to other guests. Tasks then queue up although the
machine has no new work, which looks like a load spike.

Suppose that the usual work needs d cores, and the host steals the fraction s. The remaining capacity then has the
utilisation u = d / (cores · (1 - s)). By the M/M/1 queueing model, the mean queue length is u² / (1 - u). A queue of a
few times this length can be explained by steal alone.

The load detector ignores these queued tasks only on a node that has several periods of steal a day. The first few
periods can still be reported as spikes, and so can any period that lasts longer than `_MAX_EPISODE_S`.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_protocol.messages import System

# A steal episode begins when the host steals at least this share of the CPU time. The episode ends after `_DRAIN_S`
# seconds with less steal, which gives the queued tasks time to finish.
_MIN_STEAL_SHARE: Final = 0.25
_DRAIN_S: Final = 60.0
_MAX_EPISODE_S: Final = 900.0
# Tasks queued by CPU steal are ignored only after the node has had more than this many steal episodes in about a day.
_ROUTINE_EPISODES: Final = 5.0
_FORGET_TAU_S: Final = 86_400.0
# During CPU steal, up to this many times the mean queue length is ignored. A higher value tolerates more random peaks,
# but also hides larger spikes.
_PEAK_FACTOR: Final = 3.0
_MAX_UTILISATION: Final = 0.95


class Steal:
    """Tracks CPU steal on one node. `episodes` counts recent steal episodes, with older ones weighted less."""

    __slots__ = ("_last_seen_at", "_queue", "_started_at", "episodes")

    def __init__(self) -> None:
        self.episodes = self._queue = 0.0
        self._started_at = self._last_seen_at = -math.inf

    def update(self, system: System, tasks: float, usual_tasks: float, step: float, now: float) -> float:
        """Process a sample, and return the number of tasks to ignore because CPU steal explains them."""
        self.episodes *= max(0.0, 1.0 - step / _FORGET_TAU_S)
        steal, drained = system.cpu_steal or 0.0, now - self._last_seen_at > _DRAIN_S
        # Never ignore more tasks than the node has now. Otherwise new load would be ignored after the queued tasks have
        # finished.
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
