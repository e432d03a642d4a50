"""Estimates how many of a virtual machine's waiting tasks are explained by CPU steal.

CPU steal is the time during which the host gives the machine's cores to other guests. Tasks then queue up although the
machine has no new work, which looks like a load spike.

Suppose that the usual work needs d cores, and the host steals the fraction s. The remaining capacity then has the
utilisation u = d / (cores · (1 - s)). By the M/M/1 queueing model, the mean queue length is u² / (1 - u). A queue of a
few times this length can be explained by steal alone.

The load detector ignores a queue in two cases, for at most `MAX_EPISODE_S` seconds:

- Any node: the host leaves little more than the usual work needs, and nothing points to new work. Such a queue grows
  by a few tasks at a time, and its random peaks are far above the mean. New work is detected without delay if it
  arrives at once, if a busy process explains it, or if it exceeds those peaks. Other new work is detected once the
  queue should have emptied.
- A node with several periods of steal a day: a few times the mean length is ignored, however quickly it has grown.

Any other queue is a spike. It sends no notification in that time either, unless it does harm or has another cause.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from vagus_controller.core.detect.verdict import LoadFacts
from vagus_protocol.messages import System

# A steal episode begins when the host steals at least this share of the CPU time. The episode ends after `_DRAIN_S`
# seconds with less steal, which gives the queued tasks time to finish.
_MIN_STEAL_SHARE: Final = 0.25
_DRAIN_S: Final = 60.0
MAX_EPISODE_S: Final = 900.0
# Tasks queued by CPU steal are ignored only after the node has had more than this many steal episodes in about a day.
_ROUTINE_EPISODES: Final = 5.0
_FORGET_TAU_S: Final = 86_400.0
# During CPU steal, up to this many times the mean queue length is ignored. A higher value tolerates more random peaks,
# but also hides larger spikes.
_PEAK_FACTOR: Final = 3.0
_MAX_UTILISATION: Final = 0.95
# Time constant in seconds of the usual CPU use.
_USUAL_TAU_S: Final = 900.0
# From this utilisation, the usual work can build a queue as long as a spike.
_QUEUEING: Final = 0.45
# New work can itself cause steal, because an idle guest loses no time. So this higher utilisation is needed until the
# node has been calm at least `_ONSET_S` seconds into the episode, with at most `_CALM_TASKS` more tasks than usual.
_QUEUEING_AT_ONSET: Final = 0.6
_ONSET_S, _CALM_TASKS = 45.0, 2.0
# A queue reaches n tasks with the probability uⁿ. It is not explained if that is less likely than this, or n is larger.
_UNLIKELY, _MAX_BACKLOG = 1e-5, 40.0
# A queue empties again within this many seconds, divided by (1 - √u)².
_RELAXATION_S: Final = 2.5
# The most tasks by which the usual work lengthens its queue in one sample, and in two.
_MAX_RISE, _MAX_DOUBLE_RISE = 7.0, 10.0


class StolenLoad(LoadFacts, frozen=True, gc=False, kw_only=True):
    """Marks a harmless spike that a short episode of steal explains."""


@dataclass(slots=True, eq=False)
class Steal:
    """Tracks CPU steal on one node. `episodes` counts recent steal episodes, with older ones weighted less.

    `backlog` is the number of tasks that look like the usual work in a queue.
    """

    episodes: float = 0.0
    backlog: float = 0.0
    _queue: float = 0.0
    _started_at: float = -math.inf
    _last_seen_at: float = -math.inf
    _calm_at: float = -math.inf
    # The usual share of CPU time, and the seconds over which it was measured.
    _cpu: float = 0.0
    _cpu_s: float = 0.0
    # The numbers of tasks in the last two samples, the newest first.
    _recent: tuple[float, float] = (0.0, 0.0)
    _has_jumped: bool = False

    def update(self, system: System, tasks: float, usual_tasks: float, step: float, now: float) -> float:
        """Process a sample, and return the number of tasks to ignore on a node where steal is routine."""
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
        self._update_backlog(system, tasks, step, now, is_calm=tasks <= usual_tasks + _CALM_TASKS)
        return self._queue if self.episodes > _ROUTINE_EPISODES and now - self._started_at < MAX_EPISODE_S else 0.0

    def may_explain(self, tasks: float, now: float) -> bool:
        """Return whether a short episode, which is in progress or draining, can have queued that many tasks."""
        is_short = now - self._started_at < MAX_EPISODE_S
        return is_short and now - self._last_seen_at <= _DRAIN_S and tasks <= _MAX_BACKLOG

    def _update_backlog(self, system: System, tasks: float, step: float, now: float, *, is_calm: bool) -> None:
        if is_calm:
            self._calm_at = now
        if now - self._last_seen_at > _DRAIN_S:
            self.backlog, self._has_jumped = 0.0, False
            if is_calm:
                self._learn_cpu(system, step)
        else:
            self._has_jumped &= not is_calm
            self._has_jumped |= tasks > min(self._recent[0] + _MAX_RISE, self._recent[1] + _MAX_DOUBLE_RISE)
            self.backlog = self._explain(system.cpu_steal or 0.0, tasks, now)
        self._recent = tasks, self._recent[0]

    def _learn_cpu(self, system: System, step: float) -> None:
        if step > 0.0 and system.cpu_user is not None:
            self._cpu_s = min(self._cpu_s, _USUAL_TAU_S) + step
            self._cpu += (system.cpu_user + (system.cpu_system or 0.0) - self._cpu) * step / self._cpu_s

    def _explain(self, steal: float, tasks: float, now: float) -> float:
        if self._has_jumped or now - self._started_at >= MAX_EPISODE_S or tasks > _MAX_BACKLOG:
            return 0.0
        utilisation = min(self._cpu / max(1.0 - steal, 0.01), 1.0)
        was_calm = self._calm_at - self._started_at >= _ONSET_S
        if steal < _MIN_STEAL_SHARE or utilisation < (_QUEUEING if was_calm else _QUEUEING_AT_ONSET):
            # An earlier queue is draining.
            return min(self.backlog, tasks)
        is_overdue = (now - max(self._calm_at, self._started_at)) * (1.0 - math.sqrt(utilisation)) ** 2 > _RELAXATION_S
        return tasks if utilisation**tasks >= _UNLIKELY and not is_overdue else 0.0
