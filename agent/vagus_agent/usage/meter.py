"""Reads the counters of the machine and of each workload, and turns them into rates."""

from __future__ import annotations

import glob
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from vagus_agent.usage import cgroups, pods, processes
from vagus_agent.usage.cgroups import Cgroup
from vagus_agent.usage.writes import ThreadWrites
from vagus_agent.workloads.processes import RunningContainers, user_name
from vagus_protocol.messages import MAX_USAGE_NAME, UsageRow
from vagus_protocol.phrases import printable
from vagus_protocol.workloads import SYSTEMD, workload_name
from vagus_runtime.system_files import pids as list_pids
from vagus_runtime.system_files import read

_CPU: Final = re.compile(r"usage_usec (\d+)")
_IDLE_CACHE: Final = re.compile(r"\ninactive_file (\d+)")
_WRITTEN: Final = re.compile(r"^(\d+:\d+) .*?wbytes=(\d+)", re.MULTILINE)
_SECTOR_BYTES: Final = 512


class _Totals(NamedTuple):
    """The CPU seconds and the written bytes since a cgroup's start, or in a period. None means unknown."""

    cpu_s: float | None = None
    written: float | None = None
    card: float | None = None

    def minus(self, earlier: _Totals) -> _Totals:
        pairs = zip(self, earlier, strict=True)
        return _Totals(*(None if new is None or old is None else max(new - old, 0) for new, old in pairs))


_NOTHING: Final = _Totals(0, 0, 0)


class _Part(NamedTuple):
    """What a cgroup, or a container without a cgroup of its own, has used. `path` is the latter's ID.

    `is_shared` is true for such a container, and for the cgroup that holds it. Only their `pids` tell them apart.
    """

    name: str
    path: str
    used: _Totals = _Totals()
    memory: int | None = None
    pids: Sequence[int] = ()
    is_shared: bool = False


class UsageMeter:
    """`root` is the prefix of /proc, /sys and /var."""

    def __init__(self, root: str = "") -> None:
        self._root, self._proc, self._sys = root, f"{root}/proc", f"{root}/sys"
        self._times = processes.ProcessTimes(self._proc)
        self._writes = ThreadWrites(self._sys)
        self._counters: dict[tuple[str, int], _Totals] = {}
        self._machine = _Totals()
        self._uptime_s = 0.0
        self._newest_inode = 0
        self._pods: dict[str, str] = {}
        # The physical disks by their device number, and whether each is an SD card or an eMMC chip.
        self._disks: dict[str, bool] = {}

    def close(self) -> None:
        self._writes.close()

    def measure(self, span_s: float, containers: RunningContainers) -> tuple[UsageRow, list[UsageRow]]:
        """Return the rates of the machine and of each workload since the last call, `span_s` seconds ago. Blocks."""
        machine, self._machine = self._machine, self._read_machine()
        top = cgroups.find_root(self._sys)
        found = list(cgroups.find(top))
        if any(each.kind == "pod" and each.key not in self._pods for each in found):
            self._pods = pods.pod_names(self._root)
        earlier, self._counters = self._counters, {}
        parts = [self._read_cgroup(each, name, earlier) for each in found if (name := self._name(each, containers))]
        self._newest_inode = max((each.inode for each in found), default=0)
        parts = self._add_cpu_and_memory(
            list(_with_processes(parts, _strays(found, containers), containers)), containers.supervisors
        )
        thread_file = "tasks" if top.endswith("/systemd") else "cgroup.threads"
        parts = self._add_writes(parts, thread_file, containers.supervisors, span_s)
        by_name = defaultdict(list)
        for part in parts:
            by_name[printable(part.name)[:MAX_USAGE_NAME]].append(part)
        total = _row("", [_Part("", "", self._machine.minus(machine))], span_s)
        return total, [_row(name, own, span_s) for name, own in by_name.items()]

    def _name(self, cgroup: Cgroup, containers: RunningContainers) -> str:
        if cgroup.kind == "container":
            return containers.name(cgroup.key)
        if cgroup.kind == "pod":
            return self._pods.get(cgroup.key, "")
        if cgroup.uid is None:
            return cgroup.key
        user = user_name(cgroup.uid)
        return f"session:{user}" if cgroup.kind == "session" else workload_name(SYSTEMD, user, cgroup.key)

    def _read_machine(self) -> _Totals:
        self._disks, written, cpu_s = {}, [], None
        for device in glob.glob(f"{self._sys}/block/*/device"):
            disk = device.removesuffix("/device")
            with suppress(ValueError, IndexError):
                number = (read(f"{disk}/dev") or "").strip()
                written.append((number, int((read(f"{disk}/stat") or "").split()[6]) * _SECTOR_BYTES))
                self._disks[number] = "/mmcblk" in disk
        with suppress(ValueError):
            ticks = map(int, (read(f"{self._proc}/stat") or "").split(maxsplit=8)[1:8])
            user, nice, system, _, _, irq, softirq = ticks
            cpu_s = (user + nice + system + irq + softirq) / processes.TICKS_PER_S
        return self._totals(cpu_s, written if self._disks else None)

    def _totals(self, cpu_s: float | None, written: Iterable[tuple[str, int]] | None) -> _Totals:
        if written is None:
            return _Totals(cpu_s)
        own = [(self._disks[number], count) for number, count in written if number in self._disks]
        has_both = len(set(self._disks.values())) > 1
        card = sum(count for is_card, count in own if is_card) if has_both else None
        return _Totals(cpu_s, sum(count for _, count in own), card)

    def _read_cgroup(self, cgroup: Cgroup, name: str, earlier: Mapping[tuple[str, int], _Totals]) -> _Part:
        path, key = cgroup.path, (cgroup.path, cgroup.inode)
        cpu = _CPU.match(read(f"{path}/cpu.stat") or "")
        memory = written = None
        if current := read(f"{path}/memory.current"):
            idle = _IDLE_CACHE.search(read(f"{path}/memory.stat") or "")
            memory = max(int(current) - int(idle[1] if idle else 0), 0)
            if (io := read(f"{path}/io.stat")) is not None:
                written = [(number, int(count)) for number, count in _WRITTEN.findall(io)]
        counters = self._counters[key] = self._totals(int(cpu[1]) / 1e6 if cpu else None, written)
        # The kernel numbers cgroups in the order of their creation. An older one has only now become a workload.
        is_new = key not in earlier and cgroup.inode > self._newest_inode
        return _Part(name, path, counters.minus(earlier.get(key, _NOTHING if is_new else counters)), memory)

    def _add_cpu_and_memory(self, parts: list[_Part], supervisors: frozenset[int]) -> list[_Part]:
        """Take the figures that a cgroup lacks from its processes."""
        since_s, self._uptime_s = self._uptime_s, float((read(f"{self._proc}/uptime") or "0").split()[0])
        launchers = supervisors.union(*(each.pids for each in parts if each.path.endswith("/init.scope")))
        pids = {each.path: each.pids for each in parts if each.used.cpu_s is None}
        cpu_s = self._times.used_s(pids, launchers, since_s)
        return [
            each._replace(
                used=each.used._replace(cpu_s=cpu_s.get(each.path, each.used.cpu_s)),
                memory=processes.memory_bytes(self._proc, each.pids) if each.memory is None else each.memory,
            )
            for each in parts
        ]

    def _add_writes(self, parts: list[_Part], file: str, supervisors: frozenset[int], span_s: float) -> list[_Part]:
        """Take the writes that a cgroup lacks from its threads, which its `file` lists."""
        threads = {each.path: self._threads(each, file) for each in parts if each.used.written is None}
        if not threads:
            self._writes.close()
            return parts
        launchers = supervisors.union(*(ids for path, ids in threads.items() if path.endswith("/init.scope")))
        written = self._writes.written(threads, launchers, span_s)
        return [
            each._replace(used=each.used._replace(written=written.get(each.path, each.used.written))) for each in parts
        ]

    def _threads(self, part: _Part, file: str) -> list[int]:
        if not part.is_shared:
            return cgroups.members(part.path, file)
        return [int(thread) for pid in part.pids for thread in list_pids(f"{self._proc}/{pid}/task")]


def _strays(found: list[Cgroup], containers: RunningContainers) -> dict[int, str]:
    """Return the container of each process whose container has no cgroup among those `found`."""
    keys = {each.key for each in found}
    strays = {pid: key for pid, key in containers.processes.items() if key not in keys}
    # Where Kubernetes uses Docker, a container counts for its pod.
    for pod in (each for each in found if each.kind == "pod" and strays):
        for pid in cgroups.members(pod.path, "cgroup.procs"):
            strays.pop(pid, None)
    return strays


def _with_processes(parts: list[_Part], strays: Mapping[int, str], containers: RunningContainers) -> Iterator[_Part]:
    """List the processes of the parts that need them, and move the `strays` to parts of their own."""
    for part in parts:
        needs_pids = strays or part.memory is None or part.used.cpu_s is None
        every = cgroups.members(part.path, "cgroup.procs") if needs_pids else []
        own = [pid for pid in every if pid not in strays]
        yield part._replace(pids=own) if own == every else _Part(part.name, part.path, pids=own, is_shared=True)
    by_container = defaultdict(list)
    for pid, key in strays.items():
        by_container[key].append(pid)
    yield from (_Part(containers.name(key), key, pids=pids, is_shared=True) for key, pids in by_container.items())


def _row(name: str, parts: list[_Part], span_s: float) -> UsageRow:
    def total(values: Iterable[float | None]) -> float | None:
        known = [value for value in values if value is not None]
        return sum(known) if known else None

    cpu_s, written, card = map(total, zip(*(part.used for part in parts), strict=True))
    memory = total(part.memory for part in parts)
    return UsageRow(
        name,
        None if cpu_s is None else round(cpu_s / span_s, 4),
        *(
            None if value is None else rough(value / per)
            for value, per in ((memory, 1), (written, span_s), (card, span_s))
        ),
    )


def rough(value: float) -> int:
    """Keep three digits. The others are noise, which compression cannot shrink."""
    return round(float(f"{value:.3g}"))
