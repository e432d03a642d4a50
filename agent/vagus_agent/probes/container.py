"""The load of a container that shares its kernel with others (LXC, with lxcfs).

There /proc/stat has the container's own CPU time beside the tasks of the whole host, and /proc/loadavg is mostly the
host's. While its cores have time left, as many tasks run as cores are busy. Only when they have none, its own tasks
are counted one by one.
"""

from __future__ import annotations

import os
from math import exp
from typing import Final

# Share of the CPU below which tasks may be waiting for it.
_SPARE: Final = 0.1
_MINUTES: Final = (60.0, 300.0, 900.0)


class ContainerLoad:
    """`averages`: over 1, 5 and 15 minutes, as the load average of a machine of its own."""

    def __init__(self, proc: str) -> None:
        self.averages = (0.0, 0.0, 0.0)
        self._proc = proc
        self._known = False

    def take(self, cores: int, idle: float | None, elapsed: float) -> float:
        """The tasks since the last call, `elapsed` seconds ago; `idle`: the CPU's share of that time without work."""
        tasks = (1.0 - idle) * cores if idle is not None and idle > _SPARE else float(self._count())
        if not self._known:
            self.averages, self._known = (tasks, tasks, tasks), True
        one, five, fifteen = (
            before + (tasks - before) * (1.0 - exp(-elapsed / period))
            for before, period in zip(self.averages, _MINUTES, strict=True)
        )
        self.averages = one, five, fifteen
        return tasks

    def _count(self) -> int:
        """Threads that run or are blocked. The agent's own is not the container's work."""
        found, own = 0, str(os.getpid())
        for pid in _entries(self._proc):
            if pid != own:
                found += sum(
                    _works(f"{self._proc}/{pid}/task/{tid}/stat") for tid in _entries(f"{self._proc}/{pid}/task")
                )
        return found


def _entries(directory: str) -> list[str]:
    try:
        return [entry for entry in os.listdir(directory) if entry.isdecimal()]
    except OSError:
        return []


def _works(stat: str) -> bool:
    try:
        with open(stat, "rb", buffering=0) as file:
            return file.read().rpartition(b")")[2].lstrip()[:1] in (b"R", b"D")
    except OSError:
        return False
