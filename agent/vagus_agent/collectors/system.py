"""Reads the machine's load, memory, disks, temperature and configured processes from psutil, /proc and /sys.

The code runs for every report, so it must be cheap. Each counter is read once and compared with its previous value.
Searches for PIDs and sensors are spread over many reports.

If the machine does not provide a value, the value is omitted and never reported as 0. A rate is also omitted on the
first read, and after its counter went backwards.

Reads that may hang go through a `HangGuard` (collectors/hang_guard.py). Files under /proc/PID never hang, and are read
directly. psutil finds /proc through `psutil.PROCFS_PATH`.
"""

from __future__ import annotations

import glob
import hashlib
import os
import re
import threading
from collections.abc import Callable, Iterable
from functools import partial
from time import monotonic
from typing import Any, Final, NamedTuple, TypeVar

import psutil
from msgspec.structs import replace

from vagus_agent import config
from vagus_agent.collectors.container import ContainerLoad
from vagus_agent.collectors.disk_stalls import DiskStalls
from vagus_agent.collectors.disks import DiskProbe
from vagus_agent.collectors.hang_guard import HangGuard
from vagus_agent.collectors.sensors import Sensors, parse_int
from vagus_agent.collectors.top_processes import ProcessSample, TopProcesses
from vagus_agent.collectors.wear import worn_disks
from vagus_protocol.load import SATURATED_CPU
from vagus_protocol.messages import DiskIo, NetIo, Pressure, Process, System, Unread, UnreadCause, WornDisk
from vagus_runtime.system_files import pids, process_stat, read, tcp_counters

# Searching all processes by name is expensive. The PIDs are therefore split into this number of groups, and each read
# searches one group, plus all new PIDs. A process that changes its name is found after at most one full round.
PID_SLICES: Final = 8
# Seconds between searches for new devices and sensors.
RESCAN_S: Final = 60.0
# The agent looks for the processes that use the most CPU only while the machine is busy. Busy means at least this
# number of running or blocked tasks per core.
_BUSY_PER_CORE: Final = 2
# The machine also counts as busy once all cores have been in use for this many seconds. This covers the
# spikes of a node whose load threshold is low.
_SATURATED_S: Final = 5.0
# How often the active tasks are counted in each report interval. More samples give a more accurate average load.
_SAMPLES: Final = 4
# The kernel truncates a process name to 15 bytes (TASK_COMM_LEN minus the terminating zero).
COMM_LENGTH: Final = 15
_OOM_KILL: Final = re.compile(r"oom_kill +([0-9]{1,15})\b")
_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")

T = TypeVar("T")


def machine_hash(path: str = "/etc/machine-id") -> str:
    """Return a hash of the machine ID, or "" if there is none. machine-id(5) says not to expose the ID itself."""
    machine_id = (read(path) or "").strip()
    return hashlib.blake2b(machine_id.encode(), key=b"vagus", digest_size=8).hexdigest() if machine_id else ""


def board_hash(path: str = "/sys/firmware/devicetree/base/serial-number") -> str:
    """Return a hash of the board's serial number, or "" if there is none. A shared join line sends the same hash."""
    try:
        with open(path, "rb") as file:
            return hashlib.sha256(file.read()).hexdigest()[:16]
    except OSError:
        return ""


class _CpuTimes(NamedTuple):
    """CPU times from the first line of /proc/stat, in ticks. iowait sometimes runs backwards; see proc(5)."""

    user: int
    system: int
    iowait: int
    steal: int
    idle: int


class _ProcessCounters(NamedTuple):
    """The counters of one process. `started` distinguishes processes that reuse a PID."""

    name: str
    started: int
    cpu: int
    rss_bytes: int
    is_running: bool


class _DiskCounters(NamedTuple):
    ops: int
    read_bytes: int
    written_bytes: int
    wait_ms: int
    busy_ms: int


class SystemProbe:
    """Collects this machine's metrics.

    Call `collect` once per report. Rates cover the time since the previous call.

    A single count of the active tasks is noisy, so `sample` counts them a few times between reports, and the report has
    the average. Waking the agent costs ten times as much as taking a sample. `schedule_samples` and `sample_if_due`
    therefore take the samples when the agent is already awake.
    """

    def __init__(
        self,
        report: config.ReportConfig,
        proc: str = "/proc",
        sys: str = "/sys",
        interfaces: Iterable[str] = (),
        fstab: str = "/etc/fstab",
        container_of: Callable[[str], str] = lambda _: "",
        unwatched: Callable[[float], tuple[str, ...]] = lambda _: (),
    ) -> None:
        """`interfaces` lists the interfaces whose traffic is reported in addition to the physical ones.

        `container_of(pid)` returns the name of the container in which a process runs, or "". `unwatched(now)` searches
        for the value of `System.unwatched`.
        """
        # The result of the last call of `collect`.
        self.latest: System | None = None
        self._report = report
        self._paths = frozenset(interfaces)
        self._proc = proc
        self._container_of = container_of
        self._search_unwatched = unwatched
        self._unwatched: tuple[str, ...] = ()
        self._sys = sys
        self._hang_guard = HangGuard()
        self._sensors = Sensors(sys, self._read_text)
        self._file_systems = DiskProbe(proc, sys, fstab, self._hang_guard, self._read_text)
        # For how many seconds all cores have been busy.
        self._saturated_s = 0.0
        self._container = ContainerLoad(proc)
        # Whether the task counts in /proc/stat describe this machine. In an LXC container with lxcfs, they describe the
        # host instead.
        self._has_own_task_counts = True
        self._wifi = ""
        self._worn_disks: tuple[WornDisk, ...] = ()
        self._names = {name[:COMM_LENGTH]: name for name in report.processes}
        self._read_at: float | None = None
        self._scanned_at: float | None = None
        self._scan_count = 0
        self._listed: set[int] = set()
        self._cores = os.cpu_count() or 1
        self._cpu: _CpuTimes | None = None
        self._pids: dict[int, str] = {}
        self._ticks: dict[int, _ProcessCounters] = {}
        self._devices: dict[str, _DiskCounters] = {}
        self._disks: frozenset[str] = frozenset()
        self.disk_stalls = DiskStalls()
        self._has_zfs = False
        # The received and sent byte counters of each interface at the last read.
        self._traffic: dict[str, tuple[int, int]] = {}
        self._interfaces = self._paths
        # Guards the task counts: `sample` runs in the event loop while `read` runs in a worker thread.
        self._count_lock = threading.Lock()
        # The sum of all samples of running and blocked tasks since the last report.
        self._active = 0
        self._samples = 0
        # The times at which to sample before the next report, in descending order, so that the next one can be popped.
        self._sample_times: list[float] = []
        self.top_processes = TopProcesses(proc, self._sample_process, self._group_of)

    def schedule_samples(self, due: float, interval: float) -> None:
        """Plan when to count the active tasks before the next report.

        `due` is the time of the next report. The samples are spread evenly over the `interval` before `due`. The last
        sample is taken by `read`, when the report is made.
        """
        self._sample_times = [due - remaining * interval / _SAMPLES for remaining in range(1, _SAMPLES)]

    def sample_if_due(self, now: float) -> None:
        """Count the active tasks if a count is due. Call this whenever the agent is awake anyway."""
        if self._sample_times and now >= self._sample_times[-1]:
            self._sample_times.pop()
            self.sample()

    def sample(self) -> int | None:
        """Count the tasks that are running or blocked right now, and return how many are running. Never raises."""
        if not self._has_own_task_counts:
            return None
        stat = read(f"{self._proc}/stat") or ""
        tail = stat[stat.rfind("procs_running") :].split(maxsplit=4) if "procs_running" in stat else []
        if len(tail) < 4 or tail[2] != "procs_blocked":
            return None
        running = parse_int(tail[1])
        self._record_tasks(running, parse_int(tail[3]), max(1, self._cores))
        return running

    @property
    def counts_tasks(self) -> bool:
        """Return False in a container whose load only `read` can determine."""
        return self._has_own_task_counts

    def read_load(self, last: System) -> System | None:
        """Return `last` with new figures for the load only, or None if the tasks cannot be counted.

        This is far cheaper than `read`. It needs no thread, because the kernel's own files never hang.
        """
        if (running := self.sample()) is None:
            return None
        return replace(
            last,
            load1=self._load()[0],
            runnable=max(0, running - 1),
            active_mean=self._pop_mean(),
            psi_cpu=last.psi_cpu and _parse_pressure(read(f"{self._proc}/pressure/cpu")),
        )

    def sample_disks(self, now: float) -> None:
        """Look for stalled disks. This runs in the event loop, so it skips the file of lxcfs, which can hang."""
        if self._has_own_task_counts:
            self.disk_stalls.observe(read(f"{self._proc}/diskstats") or "", self._disks, now)

    def _record_tasks(self, running: int | None, blocked: int | None, cores: int) -> None:
        if running is None:
            return
        # Subtract the agent, which is itself running during this read.
        active = max(0, running - 1) + (blocked or 0)
        with self._count_lock:
            self._active += active
            self._samples += 1
            self.top_processes.observe(is_busy=self._is_busy(active, cores))

    def _is_busy(self, active: float, cores: int) -> bool:
        return active >= _BUSY_PER_CORE * cores or self._saturated_s >= _SATURATED_S

    def _pop_mean(self) -> float | None:
        """Return the mean number of active tasks since the last call, or None if they were not counted in that time."""
        with self._count_lock:
            active = self._active / self._samples if self._samples else None
            self._active = self._samples = 0
            return active

    def reconfigure(self, report: config.ReportConfig) -> None:
        """Change which processes and mounts are monitored."""
        self._report = report
        self._names = {name[:COMM_LENGTH]: name for name in report.processes}
        # Make the next read scan all processes again.
        self._pids, self._listed = {}, set()

    async def collect(self, now: float) -> System:
        """Run `read` in a worker thread and return its result."""
        self.latest = await self._hang_guard.run(partial(self.read, now))
        return self.latest

    def read(self, now: float) -> System:
        """Return the machine's metrics at `now` (monotonic seconds). Never raises; unreadable values are omitted."""
        if self._scanned_at is None or now - self._scanned_at >= RESCAN_S:
            self._find_devices()
            self._unwatched = self._search_unwatched(now)
            self._scanned_at = now
        elapsed = now - self._read_at if self._read_at is not None else 0.0
        self._read_at = now

        stat = _ProcStat.parse(self._read_text(f"{self._proc}/stat") or "")
        cpu = _cpu_shares(self._cpu, stat.cpu)
        self._cpu = stat.cpu
        self._saturated_s = self._saturated_s + elapsed if (cpu[0] or 0.0) + (cpu[1] or 0.0) >= SATURATED_CPU else 0.0
        self._cores = stat.cores or os.cpu_count() or 1
        if self._has_own_task_counts:
            load1, load5, load15 = self._load()
            self._record_tasks(stat.running, stat.blocked, self._cores)
            active = self._pop_mean()
        else:
            stat = stat._replace(running=None, blocked=None)
            active = self._container.update(self._cores, cpu[4], elapsed)
            load1, load5, load15 = self._container.averages
            self.top_processes.observe(is_busy=self._is_busy(active, self._cores))
        segments = tcp_counters(self._read_text(f"{self._proc}/net/snmp") or "")
        net = self._net()
        nics = [nic for name, nic in net.items() if name != "lo"]
        memory = self._memory()
        storage = self._file_systems.read(self._report.mounts)
        temperature_c = self._sensors.temperature()
        return System(
            cores=self._cores,
            load1=load1,
            load5=load5,
            load15=load15,
            uptime_s=self._uptime(),
            # Subtract the agent, which is itself running during this read.
            runnable=None if stat.running is None else max(0, stat.running - 1),
            blocked=stat.blocked,
            active_mean=active,
            cpu_user=cpu[0],
            cpu_system=cpu[1],
            cpu_iowait=cpu[2],
            cpu_steal=cpu[3],
            cpu_idle=cpu[4],
            psi_cpu=_parse_pressure(self._read_text(f"{self._proc}/pressure/cpu")),
            psi_io=_parse_pressure(self._read_text(f"{self._proc}/pressure/io")),
            psi_memory=_parse_pressure(self._read_text(f"{self._proc}/pressure/memory")),
            memory_bytes=memory.total,
            memory_available_bytes=memory.available,
            swap_bytes=memory.swap_total,
            swap_used_bytes=memory.swap_used,
            oom_kills=_parse_oom_kills(self._read_text(f"{self._proc}/vmstat")),
            disks=storage.disks,
            disk_io=self._disk_io(elapsed, now),
            net_io=self._net_io(net, elapsed),
            # These are totals since boot, for both directions.
            net_errors=sum(nic.errin + nic.errout for nic in nics) if nics else None,
            net_drops=sum(nic.dropin + nic.dropout for nic in nics) if nics else None,
            tcp_retransmits=parse_int(segments.get("RetransSegs")),
            tcp_segments=parse_int(segments.get("OutSegs")),
            temperature_c=temperature_c,
            temperature_limit_c=self._sensors.limit_c,
            throttling=self._sensors.throttling(),
            sensors=self._sensors.readings(now),
            processes=self._processes(elapsed),
            busiest=self.top_processes.top,
            wifi=self._wifi,
            wifi_signal_dbm=self._sensors.wifi_signal(self._proc, self._wifi, now),
            unread=storage.unread + self._empty_sources(memory, temperature_c) + self._hanging_sources(),
            degraded_raids=storage.raids,
            conntrack_used=self._conntrack_used(),
            damaged_mounts=storage.damaged,
            degraded_pools=storage.pools,
            worn_disks=self._worn_disks,
            omitted_mounts=storage.omitted,
            unwatched=self._unwatched,
        )

    def _read_text(self, path: str) -> str | None:
        return self._hang_guard.call(path, partial(read, path))

    def _empty_sources(self, memory: _MemoryUsage, temperature_c: float | None) -> tuple[Unread, ...]:
        """Return the files that a health check needs, and that have given no value."""
        values: dict[str, object] = {f"{self._proc}/stat": self._cpu, f"{self._proc}/meminfo": memory.available}
        values |= dict.fromkeys(self._sensors.temperature_files[:1], temperature_c)
        return tuple(
            Unread(what=file, cause=UnreadCause.NO_VALUE.value)
            for file, value in values.items()
            if value is None and file not in self._hang_guard.hanging
        )

    def _hanging_sources(self) -> tuple[Unread, ...]:
        now = monotonic()
        hanging = sorted(self._hang_guard.hanging.items())
        return tuple(Unread(what=source, cause="hangs", since_s=max(0.0, now - since)) for source, since in hanging)

    def _load(self) -> tuple[float, float, float]:
        try:
            one, five, fifteen = (self._read_text(f"{self._proc}/loadavg") or "").split()[:3]
            return float(one), float(five), float(fifteen)
        except ValueError:
            return os.getloadavg()

    def _uptime(self) -> float:
        try:
            return float((self._read_text(f"{self._proc}/uptime") or "").split()[0])
        except (IndexError, ValueError):
            return 0.0

    def _memory(self) -> _MemoryUsage:
        found = self._query_psutil("meminfo", lambda: (psutil.virtual_memory(), psutil.swap_memory()))
        if found is None:
            return _MemoryUsage(None, None, None, None)
        memory, swap = found
        available = min(memory.available + self._zfs_cache_bytes(), memory.total)
        # Report None rather than 0 bytes if the machine has no swap.
        return _MemoryUsage(memory.total, available, swap.total or None, swap.used if swap.total else None)

    def _zfs_cache_bytes(self) -> int:
        """Return the part of ZFS's cache that it frees on demand. The kernel counts that cache as used memory."""
        if not self._has_zfs:
            return 0
        rows = map(str.split, (self._read_text(f"{self._proc}/spl/kstat/zfs/arcstats") or "").splitlines())
        values = {row[0]: parse_int(row[2]) for row in rows if len(row) == 3 and row[0] in ("size", "c_min")}
        return max((values.get("size") or 0) - (values.get("c_min") or 0), 0)

    def _query_psutil(self, file: str, query: Callable[[], T]) -> T | None:
        """Run a psutil query that reads `file` in /proc. Return None if it fails or hangs."""

        def run_query() -> T | None:
            try:
                return query()
            except (OSError, ValueError, KeyError, NotImplementedError):
                return None

        return self._hang_guard.call(f"{self._proc}/{file}", run_query)

    def _conntrack_used(self) -> float | None:
        prefix = f"{self._proc}/sys/net/netfilter/nf_conntrack"
        count, limit = parse_int(read(f"{prefix}_count") or ""), parse_int(read(f"{prefix}_max") or "")
        return round(min(count / limit, 1.0), 2) if count is not None and limit else None

    def _disk_io(self, elapsed: float, now: float) -> tuple[DiskIo, ...]:
        last = self._devices
        self._devices = {}
        counters = self._query_psutil("diskstats", lambda: psutil.disk_io_counters(perdisk=True, nowrap=False)) or {}
        rates = []
        for name in sorted(self._disks.intersection(counters)):
            io = counters[name]
            device = self._devices[name] = _DiskCounters(
                io.read_count + io.write_count,
                io.read_bytes,
                io.write_bytes,
                io.read_time + io.write_time,
                io.busy_time,
            )
            before = last.get(name)
            if before is None or elapsed <= 0 or any(new < old for new, old in zip(device, before, strict=True)):
                continue
            ops = device.ops - before.ops
            rates.append(
                DiskIo(
                    device=name,
                    busy=min(1.0, (device.busy_ms - before.busy_ms) / 1000 / elapsed),
                    read_bps=round((device.read_bytes - before.read_bytes) / elapsed, 1),
                    write_bps=round((device.written_bytes - before.written_bytes) / elapsed, 1),
                    await_s=(device.wait_ms - before.wait_ms) / 1000 / ops if ops else None,
                    stall_s=self.disk_stalls.latest_s(name, now),
                )
            )
        return tuple(rates)

    def _net(self) -> dict[str, Any]:
        """Return the cumulative counters of each network interface."""
        return self._query_psutil("net/dev", lambda: psutil.net_io_counters(pernic=True, nowrap=False)) or {}

    def _net_io(self, counters: dict[str, Any], elapsed: float) -> tuple[NetIo, ...]:
        last, self._traffic = self._traffic, {}
        rates = []
        for name in sorted(self._interfaces.intersection(counters)):
            received, sent = self._traffic[name] = counters[name].bytes_recv, counters[name].bytes_sent
            before = last.get(name)
            # A recreated interface restarts its counters at 0, so skip this interval.
            if before is None or elapsed <= 0 or received < before[0] or sent < before[1]:
                continue
            rates.append(
                NetIo(
                    interface=name,
                    received_bps=round((received - before[0]) / elapsed, 1),
                    sent_bps=round((sent - before[1]) / elapsed, 1),
                )
            )
        return tuple(rates)

    def _processes(self, elapsed: float) -> tuple[Process, ...]:
        """Return the CPU and memory use for each configured process name.

        A process is included from its second read onwards, because computing its CPU share needs two reads.
        """
        self._find_pids()
        last = self._ticks
        self._ticks = {}
        by_name: dict[str, Process] = {}
        for pid, name in list(self._pids.items()):
            ticks = _parse_ticks(read(f"{self._proc}/{pid}/stat") or "")
            before = last.get(pid)
            if ticks is None or (before is not None and before.started != ticks.started):
                # The process has exited or its PID was reused. The next scan picks up any replacement.
                self._pids.pop(pid, None)
                continue
            self._ticks[pid] = ticks
            if before is None or elapsed <= 0 or ticks.cpu < before.cpu:
                continue
            group = by_name.get(name)
            by_name[name] = Process(
                name=name,
                count=1 + (group.count if group else 0),
                cpu=(ticks.cpu - before.cpu) / _TICKS_PER_S / elapsed + (group.cpu if group else 0.0),
                rss_bytes=ticks.rss_bytes + (group.rss_bytes if group else 0),
            )
        return tuple(by_name[name] for name in self._report.processes if name in by_name)

    def _sample_process(self, pid: str) -> ProcessSample | None:
        ticks = _parse_ticks(read(f"{self._proc}/{pid}/stat") or "")
        if ticks is None:
            return None
        return ProcessSample(ticks.name, ticks.started, ticks.cpu / _TICKS_PER_S, ticks.rss_bytes, ticks.is_running)

    def _group_of(self, pid: str, name: str) -> str:
        """A configured process keeps its own name, because the controller knows its usual load under that name."""
        container = "" if int(pid) in self._pids else self._container_of(pid)
        return f"container {container}" if container else name

    def _find_pids(self) -> None:
        if not self._names:
            return
        share = self._scan_count % PID_SLICES
        self._scan_count += 1
        known, self._listed = self._listed, set(map(int, pids(self._proc)))
        for pid in self._listed:
            if (pid not in known or pid % PID_SLICES == share) and pid not in self._pids:
                comm = (read(f"{self._proc}/{pid}/comm") or "").rstrip("\n")
                # k3s renames its process to k3s-server or k3s-agent.
                name = self._names.get(comm) or self._names.get(comm.removesuffix("-server").removesuffix("-agent"))
                if name is not None:
                    self._pids[pid] = name

    def _find_devices(self) -> None:
        """Discover physical disks, physical interfaces and sensors.

        Virtual devices (loop, zram, dm, md, veth, bridges) are recognized by their lack of a `device` link in sysfs.
        The interface of a default route always counts, because the LAN of a container is a virtual device.
        """
        self._disks = self._with_device("block")
        self._has_zfs = os.path.isdir(f"{self._proc}/spl/kstat/zfs")
        uplinks = self._find_uplinks()
        self._interfaces = self._paths | self._with_device("class/net") | frozenset(uplinks)
        self._sensors.discover()
        self._file_systems.rescan()
        self._worn_disks = tuple(worn_disks(self._sys, self._read_text))
        stat = f"{self._proc}/stat"
        self._has_own_task_counts = self._hang_guard.call(stat, partial(_same_device, stat, self._proc)) is not False
        self._wifi = next((name for name in uplinks if glob.glob(f"{self._sys}/class/net/{name}/phy80211")), "")

    def _find_uplinks(self) -> list[str]:
        routes = [line.split() for line in (self._read_text(f"{self._proc}/net/route") or "").splitlines()]
        return [fields[0] for fields in routes if fields[1:2] == ["00000000"]]

    def _with_device(self, kind: str) -> frozenset[str]:
        return frozenset(path.split("/")[-2] for path in glob.glob(f"{self._sys}/{kind}/*/device"))


class _MemoryUsage(NamedTuple):
    total: int | None
    available: int | None
    swap_total: int | None
    swap_used: int | None


class _ProcStat(NamedTuple):
    cpu: _CpuTimes | None
    cores: int
    running: int | None
    blocked: int | None

    @classmethod
    def parse(cls, text: str) -> _ProcStat:
        """Parse /proc/stat. Missing values are None, except `cores`, which is 0."""
        cpu, cores, running, blocked = None, 0, None, None
        for line in text.splitlines():
            if line.startswith("cpu "):
                try:
                    ticks = [int(field) for field in line.split()[1:9]]
                    user, nice, system, idle, iowait, irq, softirq, steal = ticks
                except ValueError:
                    continue
                cpu = _CpuTimes(user + nice, system + irq + softirq, iowait, steal, idle)
            elif line.startswith("cpu"):
                cores += 1
            elif line.startswith("procs_running"):
                running = parse_int(line[13:])
            elif line.startswith("procs_blocked"):
                blocked = parse_int(line[13:])
        return cls(cpu, cores, running, blocked)


def _cpu_shares(before: _CpuTimes | None, after: _CpuTimes | None) -> tuple[float | None, ...]:
    """Return each CPU state's share of the time between two readings, in the order of `_CpuTimes`.

    A state whose counter ran backwards is None.
    """
    if before is None or after is None:
        return (None,) * len(_CpuTimes._fields)
    deltas = [new - old for new, old in zip(after, before, strict=True)]
    total = sum(delta for delta in deltas if delta > 0)
    return tuple(round(delta / total, 4) if total > 0 and delta >= 0 else None for delta in deltas)


def _parse_pressure(text: str | None) -> Pressure | None:
    """Parse a file in /proc/pressure, which holds percentages such as `some avg10=1.53`.

    The cpu file has no `full` line before kernel 5.13.
    """
    shares: dict[str, float] = {}
    for line in (text or "").splitlines():
        fields = line.split()
        try:
            shares[fields[0]] = min(1.0, max(0.0, float(fields[1].removeprefix("avg10=")) / 100))
        except (IndexError, ValueError):
            continue
    return Pressure(some=shares["some"], full=shares.get("full")) if "some" in shares else None


def _parse_oom_kills(vmstat: str | None) -> int | None:
    """Return the `oom_kill` counter from /proc/vmstat, or None on kernels before 4.13."""
    match = _OOM_KILL.search(vmstat or "")
    return int(match[1]) if match else None


def _parse_ticks(stat: str) -> _ProcessCounters | None:
    """Parse /proc/PID/stat. Return None for a zombie or dead process."""
    name, fields = process_stat(stat)
    if len(fields) < 22 or fields[0] in "ZX":
        return None
    # The indexes select utime, stime, starttime and rss. In proc(5), these are fields 14, 15, 22 and 24, because
    # proc(5) counts from 1 and includes pid and comm.
    return _ProcessCounters(
        name, int(fields[19]), int(fields[11]) + int(fields[12]), int(fields[21]) * _PAGE_BYTES, fields[0] == "R"
    )


def _same_device(file: str, directory: str) -> bool | None:
    try:
        return os.stat(file).st_dev == os.stat(directory).st_dev
    except OSError:
        return None
