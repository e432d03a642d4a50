"""Finds the processes that use the most CPU while the machine is under load.

`system.py` monitors only the configured processes, because scanning all processes all the time would cost too much.
This module scans all processes, but only while the machine is busy. The difference between two scans gives the CPU use
of each process. Scans have a thread of their own, so they delay neither probes nor reports.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import Final, NamedTuple

from vagus_protocol.messages import Process
from vagus_runtime import threads
from vagus_runtime.system_files import pids

# Seconds between the first two scans, which give the first result.
_FIRST_PAUSE_S: Final = 1.0
# Later scans read at most this many processes per second on average. A higher rate follows changes sooner, but adds to
# the load.
_PROCESSES_PER_S: Final = 250
_MIN_PAUSE_S: Final = 2.0
# Scans start and stop after this many samples in a row agree. One sample is often noise.
_AGREEING_SAMPLES: Final = 2
# Processes that use less than this fraction of a core explain no load, unless at least `_MIN_RUNNING` of them wait
# for a core. The scheduler can give a whole container or session a small share, however many tasks it has.
_MIN_CORES: Final = 0.3
_MIN_RUNNING: Final = 4
_MAX_REPORTED: Final = 3


class ProcessSample(NamedTuple):
    """A sample of one process. `started` distinguishes processes that reuse a PID."""

    name: str
    started: int
    cpu_s: float
    rss_bytes: int
    is_running: bool = False


class TopProcesses:
    """Pass each sample of the load to `observe`, and call `start_if_busy` regularly."""

    def __init__(
        self,
        proc: str,
        sample: Callable[[str], ProcessSample | None],
        group_of: Callable[[str, str], str] = lambda _, name: name,
    ) -> None:
        """`proc` is the path of /proc. `sample(pid)` returns the current counters of one process, or None.

        `group_of(pid, name)` returns the name under which a process is counted.
        """
        self._proc = proc
        self._sample = sample
        self._group_of = group_of
        self._is_busy = False
        self._disagreeing = 0
        self._task: asyncio.Task[None] | None = None
        self._top: tuple[Process, ...] = ()
        # The previous scan: when each process was read, and its counters.
        self._previous: dict[str, tuple[float, ProcessSample]] = {}
        self._previous_at = 0.0

    @property
    def top(self) -> tuple[Process, ...]:
        """The busiest processes of the latest scan. Processes of the same group are added together."""
        return self._top if self._is_busy else ()

    def observe(self, *, is_busy: bool) -> None:
        self._disagreeing = 0 if is_busy == self._is_busy else self._disagreeing + 1
        if self._disagreeing >= _AGREEING_SAMPLES:
            self._is_busy, self._disagreeing = is_busy, 0

    def start_if_busy(self) -> None:
        """Start scanning in the background, until the machine is calm. Call this in the event loop."""
        if self._is_busy and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._scan_while_busy())

    async def _scan_while_busy(self) -> None:
        try:
            while self._is_busy:
                is_first = not self._previous
                await threads.run("processes", self.scan)
                pause_s = max(_MIN_PAUSE_S, len(self._previous) / _PROCESSES_PER_S)
                await asyncio.sleep(_FIRST_PAUSE_S if is_first else pause_s)
        finally:
            self._top, self._previous = (), {}

    def scan(self, clock: Callable[[], float] = monotonic) -> None:
        """Read every process, and compare it with the previous scan."""
        started_at = clock()
        current = {pid: (clock(), sample) for pid in pids(self._proc) if (sample := self._sample(pid))}
        if self._previous:
            self._top = self._busiest(current)
        self._previous, self._previous_at = current, started_at

    def _busiest(self, current: dict[str, tuple[float, ProcessSample]]) -> tuple[Process, ...]:
        sums: dict[str, Process] = {}
        for pid, (at, sample) in current.items():
            since, before = self._previous.get(pid, (0.0, None))
            if before is not None and before.started == sample.started:
                used_s = sample.cpu_s - before.cpu_s
            else:
                # A new process has used all its CPU time since the previous scan. A build consists of such processes.
                since, used_s = self._previous_at, sample.cpu_s
            cores = max(0.0, used_s) / (at - since) if at > since else 0.0
            name = self._group_of(pid, sample.name) if cores or sample.is_running else sample.name
            group = sums.get(name)
            sums[name] = Process(
                name=name,
                count=1 + (group.count if group else 0),
                cpu=cores + (group.cpu if group else 0.0),
                rss_bytes=sample.rss_bytes + (group.rss_bytes if group else 0),
                running=sample.is_running + (group.running if group else 0),
            )
        busy = (each for each in sums.values() if each.cpu >= _MIN_CORES or each.running >= _MIN_RUNNING)
        return tuple(sorted(busy, key=lambda each: (-max(each.cpu, each.running), -each.cpu))[:_MAX_REPORTED])
