"""A directory with a machine's /proc, /sys and /var, and the real meter."""

from __future__ import annotations

import os
import shutil
from collections.abc import Container, Iterable, Mapping
from itertools import count
from pathlib import Path

import pytest

from vagus_agent.usage import cgroups, meter
from vagus_agent.workloads.processes import RunningContainers
from vagus_protocol.messages import UsageRow

MB = 1_000_000
PAGE = os.sysconf("SC_PAGE_SIZE")
CARD, SSD = "179:0", "8:0"
_TICKS = os.sysconf("SC_CLK_TCK")


class FakeThreadWrites:
    """Replaces the kernel's task statistics. Every thread writes 1,000 bytes a second."""

    def __init__(self, _sys: str) -> None:
        pass

    def close(self) -> None:
        pass

    def written(self, threads: Mapping[str, Iterable[int]], _: Container[int], span_s: float) -> dict[str, int]:
        return {name: round(1000 * span_s * len(list(ids))) for name, ids in threads.items()}


class UsageMachine:
    """Boots from an SD card, and has cgroup v2 with all controllers. `total` is the whole machine's latest row."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.root, self.top, self.controllers = root, "sys/fs/cgroup", {"cpu", "memory", "io"}
        self.names: dict[str, str] = {}
        self.containers: dict[int, str] = {}
        self.uptime_s = 1000
        self.total = UsageRow("")
        # Unlike an ordinary file system, the kernel numbers cgroups in the order of their creation.
        self._inodes: dict[str, int] = {}
        self._numbers = count(1)
        find = cgroups.find
        monkeypatch.setattr(
            cgroups, "find", lambda *place: (each._replace(inode=self._inodes[each.path]) for each in find(*place))
        )
        monkeypatch.setattr(meter, "ThreadWrites", FakeThreadWrites)
        monkeypatch.setattr(meter, "user_name", {1000: "pi"}.get)
        self.meter = meter.UsageMeter(str(root))
        self.write("sys/fs/cgroup/cgroup.controllers", "cpu io memory pids\n")
        self.disk("mmcblk0", CARD)

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def use_cgroup_v1(self) -> None:
        (self.root / self.top / "cgroup.controllers").unlink()
        self.top, self.controllers = "sys/fs/cgroup/systemd", set()

    def disk(self, name: str, number: str, written: int = 0, *, is_physical: bool = True) -> None:
        self.write(f"sys/block/{name}/dev", f"{number}\n")
        self.write(f"sys/block/{name}/stat", f"    900 0 8000 40 70 0 {written // 512} 90 0 100 130\n")
        if is_physical:
            (self.root / f"sys/block/{name}/device").mkdir(exist_ok=True)

    def cgroup(
        self,
        path: str,
        cpu_s: float = 0,
        memory: int = MB,
        written: Mapping[str, int] | None = None,
        pids: Iterable[int] = (),
    ) -> None:
        """Create or update a cgroup. It has 50 MB of idle cache on top of `memory`."""
        files = dict.fromkeys(
            ("cgroup.procs", "cgroup.threads" if self.controllers else "tasks"), "".join(f"{pid}\n" for pid in pids)
        )
        if "cpu" in self.controllers:
            files["cpu.stat"] = f"usage_usec {cpu_s * 1e6:.0f}\nuser_usec 1\nsystem_usec 1\n"
        if "memory" in self.controllers:
            files["memory.current"] = f"{memory + 50 * MB}\n"
            files["memory.stat"] = f"anon 1\ninactive_anon 2\ninactive_file {50 * MB}\nactive_file 3\n"
        if "io" in self.controllers:
            lines = (
                f"{disk} rbytes=7 wbytes={size} rios=1 wios=1 dbytes=9\n" for disk, size in (written or {}).items()
            )
            files["io.stat"] = "".join(lines)
        for name, text in files.items():
            self.write(f"{self.top}/{path}/{name}", text)
        for folder in (*reversed(Path(path).parents), path):
            self._inodes.setdefault(str(self.root / self.top / folder), next(self._numbers))

    def remove(self, path: str) -> None:
        shutil.rmtree(self.root / self.top / path)
        del self._inodes[str(self.root / self.top / path)]

    def process(
        self, pid: int, cpu_s: int = 0, pages: int = 100, *, parent: int = 1, children_s: int = 0, started_s: int = 1
    ) -> None:
        """Create or update a process. It shares 20 of its pages."""
        times = f"{cpu_s * _TICKS} 0 {children_s * _TICKS} 0 20 0 1 0 {started_s * _TICKS}"
        self.write(f"proc/{pid}/stat", f"{pid} (a) b) S {parent}{' 0' * 9} {times} 0 0\n")
        self.write(f"proc/{pid}/statm", f"9000 {pages} 20 1 0 50 0\n")
        (self.root / f"proc/{pid}/task/{pid}").mkdir(parents=True, exist_ok=True)

    def end_process(self, pid: int) -> None:
        shutil.rmtree(self.root / f"proc/{pid}")

    def pod_log(self, namespace: str, pod: str, uid: str) -> None:
        link = self.root / f"var/log/containers/{pod}_{namespace}_main-{'0' * 64}.log"
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(f"/var/log/pods/{namespace}_{pod}_{uid}/main/0.log")

    def running(self) -> RunningContainers:
        return RunningContainers(self.names, self.containers)

    def measure(self) -> dict[str, UsageRow]:
        """Let a minute pass, and return the rows by name."""
        self.uptime_s += 60
        self.write("proc/uptime", f"{self.uptime_s}.00 3000.00\n")
        self.total, rows = self.meter.measure(60, self.running())
        return {row.name: row for row in rows}
