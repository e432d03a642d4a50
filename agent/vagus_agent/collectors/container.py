"""Estimates the load average of a container that shares its kernel with other containers (LXC with lxcfs).

The usual sources are wrong in such a container. /proc/loadavg mostly shows the host's load. /proc/stat shows the
container's CPU time, but the host's task counts.

While the container has idle CPU time, the load is estimated as the number of busy cores. When the CPU is saturated,
this module counts the container's active tasks one by one.
"""

from __future__ import annotations

import os
from math import exp
from typing import Final

from vagus_runtime.system_files import pids

# If the CPU is idle for less than this share of the time, it counts as saturated: tasks may be waiting to run.
_MIN_IDLE_SHARE: Final = 0.1
_PERIODS_S: Final = (60.0, 300.0, 900.0)


class ContainerLoad:
    """Tracks a container's load. `averages` holds its 1, 5 and 15 minute load averages."""

    def __init__(self, proc: str) -> None:
        self.averages = (0.0, 0.0, 0.0)
        self._proc = proc
        self._initialized = False

    def update(self, cores: int, idle: float | None, elapsed: float) -> float:
        """Update the averages and return the number of active tasks.

        `elapsed` is the number of seconds since the last call, and `idle` is the CPU's idle share during that time.
        """
        tasks = (1.0 - idle) * cores if idle is not None and idle > _MIN_IDLE_SHARE else float(self._count_tasks())
        if not self._initialized:
            self.averages, self._initialized = (tasks, tasks, tasks), True
        one, five, fifteen = (
            before + (tasks - before) * (1.0 - exp(-elapsed / period))
            for before, period in zip(self.averages, _PERIODS_S, strict=True)
        )
        self.averages = one, five, fifteen
        return tasks

    def _count_tasks(self) -> int:
        """Count the threads that are running or blocked on I/O, excluding the agent's own."""
        count, own_pid = 0, str(os.getpid())
        for pid in pids(self._proc):
            if pid != own_pid:
                count += sum(
                    _is_active(f"{self._proc}/{pid}/task/{tid}/stat") for tid in pids(f"{self._proc}/{pid}/task")
                )
        return count


def _is_active(stat: str) -> bool:
    # This runs for every thread at every report, so it reads once and splits no fields.
    try:
        with open(stat, "rb", buffering=0) as file:
            return file.read().rpartition(b")")[2].lstrip()[:1] in (b"R", b"D")
    except OSError:
        return False
