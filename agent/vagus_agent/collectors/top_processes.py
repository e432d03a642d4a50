"""Finds the processes that use the most CPU while the machine is under load.

`system.py` always monitors the configured processes, but scanning all processes continuously would cost too much. While
tasks are queuing for the CPU, this module reads a small batch of processes many times per report. Comparing two
complete scans gives each process's CPU use.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final, NamedTuple

from vagus_protocol.messages import Process

# Processes to read per call. A larger batch finishes a scan sooner but delays the event loop more.
AT_ONCE: Final = 48
# Processes that use less than this fraction of a core are not reported, because they do not explain the load.
_LEAST_CORES: Final = 0.3
_MOST_NAMED: Final = 3


class Look(NamedTuple):
    """A sample of one process. `started` distinguishes processes that reuse a PID."""

    name: str
    started: int
    cpu_s: float
    rss_bytes: int


class _Seen(NamedTuple):
    look: Look
    at: float
    cores: float | None


class Busiest:
    """Scans all processes in batches.

    `found` holds the busiest processes of the latest scan. Processes with the same name are added together.
    """

    def __init__(self, proc: str, look: Callable[[str], Look | None]) -> None:
        """`look` samples the process with a given PID. `proc` is the path of /proc."""
        self.found: tuple[Process, ...] = ()
        self._proc = proc
        self._look = look
        self._left: list[str] = []
        self._before: dict[str, _Seen] = {}
        self._round: dict[str, _Seen] = {}

    def step(self, now: float, busy: bool) -> None:
        """Sample the next batch of processes. Call this often. If the machine is not `busy`, discard all results."""
        if not busy:
            if self._before or self._round:
                self.found, self._left, self._before, self._round = (), [], {}, {}
            return
        if not self._left:
            self._turn()
        for _ in range(min(AT_ONCE, len(self._left))):
            pid = self._left.pop()
            look = self._look(pid)
            if look is None:
                continue
            seen = self._before.get(pid)
            known = seen is not None and seen.look.started == look.started and now > seen.at
            cores = (look.cpu_s - seen.look.cpu_s) / (now - seen.at) if known and seen is not None else None
            self._round[pid] = _Seen(look, now, cores)

    def _turn(self) -> None:
        """Compute the results of the finished scan and start the next one."""
        sums: dict[str, Process] = {}
        for seen in self._round.values():
            if seen.cores is None:
                continue
            name = seen.look.name
            group = sums.get(name)
            sums[name] = Process(
                name=name,
                count=1 + (group.count if group else 0),
                cpu=max(0.0, seen.cores) + (group.cpu if group else 0.0),
                rss_bytes=seen.look.rss_bytes + (group.rss_bytes if group else 0),
            )
        busiest = sorted(sums.values(), key=lambda each: -each.cpu)[:_MOST_NAMED]
        if self._before:
            self.found = tuple(each for each in busiest if each.cpu >= _LEAST_CORES)
        self._before, self._round = self._round, {}
        try:
            self._left = [entry for entry in os.listdir(self._proc) if entry.isdecimal()]
        except OSError:
            self._left = []
