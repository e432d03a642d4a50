"""Adds up the CPU time and the memory of processes, for workloads whose cgroup lacks these figures."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Mapping, Set
from contextlib import suppress
from typing import Final, NamedTuple

from vagus_runtime.system_files import process_stat, read

TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


def memory_bytes(proc: str, pids: Iterable[int]) -> int:
    private = shared = 0
    for pid in pids:
        with suppress(ValueError):
            resident, mapped = map(int, (read(f"{proc}/{pid}/statm") or "").split()[1:3])
            private += resident - mapped
            # The processes of a workload mostly map the same files, so count those once.
            shared = max(shared, mapped)
    return (private + shared) * _PAGE_BYTES


class _Times(NamedTuple):
    """A process's ticks: its `own`, and those of the `children` that it has waited for."""

    started: int
    parent: int
    own: int
    children: int
    workload: str


class ProcessTimes:
    def __init__(self, proc: str) -> None:
        self._proc = proc
        self._times: dict[int, _Times] = {}

    def used_s(self, workloads: Mapping[str, Iterable[int]], launchers: Set[int], since_s: float) -> dict[str, float]:
        """Return the CPU seconds of each workload since the last call, which was at the uptime `since_s`.

        The children of the `launchers`, such as systemd, are other workloads, so their time does not count.
        """
        before, self._times = self._times, {}
        owners = {pid: name for name, pids in workloads.items() for pid in pids}
        for pid in owners:
            with suppress(ValueError, IndexError):
                fields = process_stat(read(f"{self._proc}/{pid}/stat") or "")[1]
                user, system, child_user, child_system = map(int, fields[11:15])
                self._times[pid] = _Times(
                    int(fields[19]), int(fields[1]), user + system, child_user + child_system, owners[pid]
                )
        counted, foreign = self._counted(before)
        used = dict.fromkeys(workloads, 0.0)
        for pid, times in self._times.items():
            earlier = before.get(pid)
            if earlier is None or earlier.started != times.started:
                is_new = times.started >= since_s * TICKS_PER_S
                earlier = times._replace(own=0, children=0) if is_new else times
            ticks = times.own - earlier.own
            if pid not in launchers and pid not in foreign:
                ticks += max(times.children - earlier.children - counted[pid], 0)
            used[owners[pid]] += ticks / TICKS_PER_S
        return used

    def _counted(self, before: Mapping[int, _Times]) -> tuple[Counter[int], set[int]]:
        """Return the ticks that each process has inherited from children, which an earlier call has counted.

        Also return the processes that have inherited from another workload.
        """
        ended = before.keys() - self._times.keys()
        counted: Counter[int] = Counter()
        foreign = set()
        for pid in ended:
            heir = before[pid].parent
            for _ in ended:
                if heir not in ended:
                    break
                heir = before[heir].parent
            counted[heir] += before[pid].own + before[pid].children
            if heir in before and before[heir].workload != before[pid].workload:
                foreign.add(heir)
        return counted, foreign
