"""Finds the processes that use the most CPU while the machine is under load.

`system.py` monitors only the configured processes, because scanning all processes all the time would cost too much.
This module scans all processes, but only while tasks are waiting for the CPU. Each step of a scan reads a small batch
of processes, and there are several steps per report. The difference between two complete scans gives the CPU use of
each process.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from vagus_protocol.messages import Process
from vagus_runtime.system_files import pids

# Processes to read per call. A larger batch finishes a scan sooner but delays the event loop more.
BATCH_SIZE: Final = 48
# Processes that use less than this fraction of a core are not reported, because they do not explain the load.
_MIN_CORES: Final = 0.3
_MAX_REPORTED: Final = 3


class ProcessSample(NamedTuple):
    """A sample of one process. `started` distinguishes processes that reuse a PID."""

    name: str
    started: int
    cpu_s: float
    rss_bytes: int


class _ScanEntry(NamedTuple):
    sample: ProcessSample
    at: float
    cores: float | None


class TopProcesses:
    """Scans all processes in batches.

    `top` holds the busiest processes of the latest scan. Processes of the same group are added together.
    """

    def __init__(
        self,
        proc: str,
        sample: Callable[[str], ProcessSample | None],
        group_of: Callable[[str, str], str] = lambda _, name: name,
    ) -> None:
        """`proc` is the path of /proc. `sample(pid)` returns the current counters of one process, or None.

        `group_of(pid, name)` returns the name under which a process is counted.
        """
        self.top: tuple[Process, ...] = ()
        self._proc = proc
        self._sample = sample
        self._group_of = group_of
        self._pending: list[str] = []
        self._previous_scan: dict[str, _ScanEntry] = {}
        self._current_scan: dict[str, _ScanEntry] = {}

    def step(self, now: float, busy: bool) -> None:
        """Sample the next batch of processes. Call this often. If the machine is not `busy`, discard all results."""
        if not busy:
            if self._previous_scan or self._current_scan:
                self.top, self._pending, self._previous_scan, self._current_scan = (), [], {}, {}
            return
        if not self._pending:
            self._finish_scan()
        for _ in range(min(BATCH_SIZE, len(self._pending))):
            pid = self._pending.pop()
            sample = self._sample(pid)
            if sample is None:
                continue
            previous = self._previous_scan.get(pid)
            comparable = previous is not None and previous.sample.started == sample.started and now > previous.at
            cores = (
                (sample.cpu_s - previous.sample.cpu_s) / (now - previous.at)
                if comparable and previous is not None
                else None
            )
            self._current_scan[pid] = _ScanEntry(sample, now, cores)

    def _finish_scan(self) -> None:
        """Compute the results of the finished scan and start the next one."""
        sums: dict[str, Process] = {}
        for pid, scanned in self._current_scan.items():
            if scanned.cores is None:
                continue
            name = self._group_of(pid, scanned.sample.name) if scanned.cores else scanned.sample.name
            group = sums.get(name)
            sums[name] = Process(
                name=name,
                count=1 + (group.count if group else 0),
                cpu=max(0.0, scanned.cores) + (group.cpu if group else 0.0),
                rss_bytes=scanned.sample.rss_bytes + (group.rss_bytes if group else 0),
            )
        busiest = sorted(sums.values(), key=lambda process: -process.cpu)[:_MAX_REPORTED]
        if self._previous_scan:
            self.top = tuple(process for process in busiest if process.cpu >= _MIN_CORES)
        self._previous_scan, self._current_scan = self._current_scan, {}
        self._pending = pids(self._proc)
