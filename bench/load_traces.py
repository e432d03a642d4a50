"""Generates reproducible load traces for nine kinds of machine: the agent's reports, and the ground truth.

A node is modelled as tasks in continuous time, each either runnable or waiting for a disk. Task counts are sampled when
an agent would sample them, and load averages use the kernel's own timing and fixed-point arithmetic. Lag and noise are
therefore realistic.

    ordinary   background load that follows the time of day, bursts of 1-2 s, hourly cron jobs of 30-90 s,
               boot storms of 60-150 s, and each machine's own workload (`MACHINES`)
    spikes     8 to 30 extra tasks (scaled up above four cores), starting at once or ramping up over 20-60 s,
               and lasting 1.5 to 10 minutes; each has a cause, with matching metrics

On five machines, a task's duration does not depend on other load. On the other four, work queues up (`load_queue.py`).

Ordinary load should not wake anybody, so an alert outside a spike counts as false.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np

from load_queue import Episode, serve

REPORT_S: Final = 2.0
# The number of times that an agent samples the task count per report.
_SAMPLES_PER_REPORT: Final = 4
DAY_S: Final = 86400.0
_LONG_FACTOR: Final = 30.0
# The kernel's load average constants: an update every 5 s plus one tick at 250 Hz, and 11 fractional bits
# (include/linux/sched/loadavg.h).
LOAD_FREQ_S: Final = 5.004
_FIXED: Final = 2048
_EXP: Final = (1884, 2014, 2037)

KINDS: Final = ("cpu", "process", "io", "memory", "throttled", "undervoltage", "steal", "blocked", "retransmits")
PROCESSES: Final = ("tailscaled", "etcd", "k3s")
Array = Any


class Spike(NamedTuple):
    """A real load spike in a trace.

    `rise_s` is the ramp-up time, or 0 for a sudden step. `lasts_s` runs from the first task's start to the last one's
    end.
    """

    at: float
    lasts_s: float
    rise_s: float
    tasks: int
    kind: str
    process: str


class NodeTrace(NamedTuple):
    """One node's trace. The arrays have one entry per report: monotonic time, task counts, load averages and uptime."""

    cores: int
    at: Array
    running: Array
    blocked: Array
    mean: Array
    loads: tuple[Array, Array, Array]
    uptime: Array
    spikes: list[Spike]
    episodes: list[Episode]


class _Tasks:
    """Collects the time intervals during which tasks are runnable or blocked."""

    def __init__(self) -> None:
        self._pieces: dict[bool, list[tuple[Array, Array]]] = {False: [], True: []}
        self.episodes: list[Episode] = []

    def add(self, starts: Array, lengths: Array, *, blocked: bool) -> None:
        self._pieces[blocked].append((starts, starts + lengths))

    def add_work(self, rng: Any, starts: Array, ends: Array, waits: float) -> None:
        """Add tasks that live from `starts` to `ends`, switching between running and blocked every second or two."""
        for start, end in zip(starts, ends, strict=True):
            cuts = np.cumsum(rng.exponential(2.0, max(4, int((end - start) * 0.8) + 8)))
            edges = np.concatenate(([0.0], cuts[cuts < end - start], [end - start])) + start
            state = rng.random(len(edges) - 1)
            for blocked, chosen in ((True, state < waits), (False, (state >= waits) & (state < 0.95))):
                self.add(edges[:-1][chosen], np.diff(edges)[chosen], blocked=blocked)

    def add_job(self, rng: Any, start: float, count: int, lasts_s: float, waits: float) -> None:
        """Add `count` tasks that start and end together."""
        self.add_work(rng, np.full(count, start), np.full(count, start + lasts_s), waits)

    def intervals(self, *, blocked: bool, downtimes: list[tuple[float, float]]) -> tuple[Array, Array]:
        """Return the sorted start and end times of tasks, leaving out any that overlap a downtime in `downtimes`."""
        starts = np.concatenate([piece[0] for piece in self._pieces[blocked]] or [np.empty(0)])
        ends = np.concatenate([piece[1] for piece in self._pieces[blocked]] or [np.empty(0)])
        for off, on in downtimes:
            mask = (ends <= off) | (starts >= on)
            starts, ends = starts[mask], ends[mask]
        return np.sort(starts), np.sort(ends)


def _count_tasks(tasks: tuple[Array, Array], at: Array) -> Array:
    return np.searchsorted(tasks[0], at, side="right") - np.searchsorted(tasks[1], at, side="right")


# --- machines ------------------------------------------------------------------------------------------------------


def _add_pi_load(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a Pi's load. Every fourth Pi also has heavy legitimate work: constantly, in working hours, or nightly."""
    shape = str(rng.choice(("always", "working hours", "nights"))) if number % 4 == 3 else "none"
    means = {"always": (3.0, 6.0), "working hours": (1.5, 3.5)}.get(shape, (0.3, 1.2))
    _add_background(rng, tasks, span, means, hours=shape == "working hours")
    _add_cron_jobs(rng, tasks, span, 6)
    if shape == "nights":
        hour, count, duration_s = rng.uniform(0.0, 6.0), int(rng.integers(3, 5)), rng.uniform(1200.0, 5400.0)
        for day in range(int(span / DAY_S) + 1):
            tasks.add_job(rng, (day * 24 + hour) * 3600.0 + rng.uniform(0.0, 60.0), count, duration_s, 0.3)


def _add_pi_zero_load(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a Pi Zero's load: three tasks for about 8 s several times an hour, like a sensor script."""
    _add_background(rng, tasks, span, (0.3, 0.6))
    _add_cron_jobs(rng, tasks, span, 2)
    for start, duration in _recurring_runs(rng, span, 900.0, (5.0, 11.0)):
        tasks.add_job(rng, start, 3, duration, 0.2)


def _add_vps_load(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a VPS's load: its hypervisor steals CPU for up to a minute, and tasks pile up meanwhile."""
    _add_background(rng, tasks, span, (0.4, 1.0))
    _add_cron_jobs(rng, tasks, span, 3)
    for start, duration in _recurring_runs(rng, span, 2400.0, (8.0, 60.0)):
        tasks.add_job(rng, start, int(rng.integers(2, 5)), duration, 0.05)


def _add_build_load(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a build server's load: repeated builds that last minutes, with one job per core or up to two more."""
    _add_background(rng, tasks, span, (0.5, 1.5))
    _add_cron_jobs(rng, tasks, span, 6)
    for start, duration in _recurring_runs(rng, span, 9000.0, (30.0, 900.0)):
        tasks.add_job(rng, start, int(rng.integers(8, 11)), duration, 0.1)


def _add_k3s_load(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a k3s node's load: pods that start, spend a while unpacking, compiling or reading, and stop."""
    _add_background(rng, tasks, span, (0.6, 1.6))
    _add_cron_jobs(rng, tasks, span, 4)
    for start, duration in _recurring_runs(rng, span, 900.0, (5.0, 40.0)):
        tasks.add_job(rng, start, int(rng.integers(2, 7)), duration, 0.3)


def _add_oversold_load(rng: Any, tasks: _Tasks, span: float, number: int, long_share: float = 0.0) -> None:
    """Add an oversold VPS's load: a dozen times a day, its hypervisor takes 40 to 80 % of the CPU for 10 to 600 s."""
    runs = _recurring_runs(rng, span, DAY_S / 12 - 305.0, (10.0, 600.0))
    episodes = [Episode(*run, steal=rng.uniform(0.4, 0.8)) for run in runs]
    _add_queued_load(rng, tasks, span, 2, (0.25, 0.45), episodes, long_share)


def _add_make_load(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add the load of running `make -j12` six times a day, for up to 15 minutes each."""
    runs = _recurring_runs(rng, span, DAY_S / 6, (30.0, 900.0))
    _add_queued_load(
        rng, tasks, span, 8, (0.6, 1.3), [Episode(*run, tasks=12, process="cc1", waits=0.03) for run in runs]
    )


def _add_backup_load(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a nightly backup that saturates the disk for 10 to 40 minutes. It is harmless, but as large as a spike."""
    hour, count = rng.uniform(1.0, 5.0), int(rng.integers(8, 13))
    starts = np.arange(hour * 3600.0, span, DAY_S).tolist()
    nights = [Episode(at, rng.uniform(600.0, 2400.0), tasks=count, process="restic", waits=0.7) for at in starts]
    _add_queued_load(rng, tasks, span, 4, (0.3, 1.2), nights)


def _add_queued_load(
    rng: Any,
    tasks: _Tasks,
    span: float,
    cores: int,
    busy: tuple[float, float],
    episodes: list[Episode],
    long_share: float = 0.0,
) -> None:
    """Add queued requests that each need 1/3 s of CPU on average.

    The average number of cores that the requests keep busy is chosen at random from the range `busy`.
    The share `long_share` of the requests needs `_LONG_FACTOR` times as much.
    """
    at = rng.uniform(0.0, span, rng.poisson(3 * rng.uniform(*busy) * span))
    work = rng.exponential(1 / 3, len(at))
    if long_share:
        work *= np.where(rng.random(len(at)) < long_share, _LONG_FACTOR, 1.0)
    requests = zip(at.tolist(), work.tolist(), strict=True)
    starts, ends = np.array(serve(cores, requests, episodes)).T
    tasks.add(starts, ends - starts, blocked=False)
    tasks.episodes = episodes
    for episode in episodes:
        tasks.add_job(rng, episode.at, episode.tasks, episode.lasts_s, episode.waits)


class MachineProfile(NamedTuple):
    cores: int
    add_load: Callable[[Any, _Tasks, float, int], None]


MACHINES: Final = {
    "Pi, 4 cores": MachineProfile(4, _add_pi_load),
    "Pi Zero, 1 core": MachineProfile(1, _add_pi_zero_load),
    "VPS, 2 cores": MachineProfile(2, _add_vps_load),
    "builds, 8 cores": MachineProfile(8, _add_build_load),
    "k3s, 4 cores": MachineProfile(4, _add_k3s_load),
    "steal, 2 cores": MachineProfile(2, _add_oversold_load),
    "make -j12, 8 cores": MachineProfile(8, _add_make_load),
    "nightly backup, 4 cores": MachineProfile(4, _add_backup_load),
    "steal and long tasks, 2 cores": MachineProfile(2, partial(_add_oversold_load, long_share=0.01)),
}


def generate_trace(machine: str, seed: int, number: int, days: float) -> NodeTrace:
    """Generate the trace of node `number` for this kind of machine and this seed."""
    cores, add_load = MACHINES[machine]
    rng = np.random.default_rng((seed, number, list(MACHINES).index(machine)))
    span = days * DAY_S
    tasks = _Tasks()
    add_load(rng, tasks, span, number)
    boots = [(0.0, 0.0)] if rng.random() < 0.1 else []
    for _ in range(rng.poisson(0.15 * days)):
        off = float(rng.uniform(0.02, 0.98) * span)
        boots.append((off, off + float(rng.uniform(20.0, 60.0))))
    boots.sort()
    for _, on in boots:
        count = int(rng.integers(8, 21) * max(cores, 4) / 4)
        starts = on + rng.uniform(0.0, 10.0, count)
        tasks.add_work(rng, starts, on + rng.uniform(60.0, 150.0) * rng.uniform(0.7, 1.0, count), 0.35)
    spikes = list(_generate_spikes(rng, span, boots, max(cores, 4) / 4))
    for spike in spikes:
        _add_spike(rng, tasks, spike)
    return _sample_trace(rng, cores, tasks, boots, spikes, span)


def _poisson_times(rng: Any, span: float, every_s: float) -> Iterator[float]:
    yield from rng.uniform(0.0, span, rng.poisson(span / every_s)).tolist()


def _recurring_runs(
    rng: Any, span: float, pause_s: float, duration_range: tuple[float, float]
) -> Iterator[tuple[float, float]]:
    """Yield (start, duration) for a recurring activity whose runs never overlap."""
    at = float(rng.exponential(pause_s))
    while at < span:
        duration_s = float(rng.uniform(*duration_range))
        yield at, duration_s
        at += duration_s + float(rng.exponential(pause_s))


def _add_background(rng: Any, tasks: _Tasks, span: float, means: tuple[float, float], *, hours: bool = False) -> None:
    """Add background tasks, mostly short ones, at a rate that follows the time of day or working hours.

    `means` is the range for the average number of concurrent tasks.
    """
    mean, length = rng.uniform(*means), 2.5 if means[1] > 2.0 else 0.7
    swing, noon = rng.uniform(0.2, 0.7), rng.uniform(0.0, DAY_S)
    at = rng.uniform(0.0, span, rng.poisson(mean / length * (1 + swing) * span))
    day = 1 + swing * np.cos((at - noon) / DAY_S * 2 * np.pi)
    if hours:
        # Keep the rise during working hours smaller than a spike. No detector could tell a larger daily rise from a
        # spike before it had seen the rise on several days.
        hour = (at / 3600.0) % 24
        day = day * (0.15 + 0.85 * np.clip(np.minimum(hour - 8.0, 17.0 - hour) * 6, 0.0, 1.0))
    at = at[rng.random(len(at)) * (1 + swing) < day]
    duration = (
        rng.choice((0.4, 4.0, 20.0), len(at), p=(0.9, 0.09, 0.01)) * rng.exponential(1.0, len(at)) * length / 0.92
    )
    waits = rng.random(len(at)) < 0.12
    tasks.add(at[~waits], duration[~waits], blocked=False)
    tasks.add(at[waits], duration[waits], blocked=True)
    # Add brief bursts of many tasks, like kubelet housekeeping, compactions and container probes.
    for start in _poisson_times(rng, span, 150.0):
        count = int(rng.integers(2, 9))
        tasks.add(start + rng.uniform(0.0, 0.4, count), rng.uniform(0.2, 2.5, count), blocked=False)


def _add_cron_jobs(rng: Any, tasks: _Tasks, span: float, max_tasks: int) -> None:
    minute, max_tasks = rng.uniform(0.0, 3600.0), int(rng.integers((max_tasks + 1) // 2, max_tasks + 1))
    for hour in range(int(span / 3600.0) + 1):
        start = hour * 3600.0 + minute + rng.uniform(0.0, 8.0)
        tasks.add_job(rng, start, int(rng.integers(min(2, max_tasks), max_tasks + 1)), rng.uniform(30.0, 90.0), 0.25)


def _generate_spikes(rng: Any, span: float, boots: list[tuple[float, float]], scale: float) -> Iterator[Spike]:
    at = 3600.0 + float(rng.uniform(0.0, 10_000.0))
    while at < span - 1500.0:
        duration = float(rng.uniform(90.0, 600.0))
        rise = float(rng.uniform(20.0, 60.0)) if rng.random() < 0.3 else 0.0
        kind, tasks = str(rng.choice(KINDS)), round(int(rng.integers(8, 31)) * scale)
        spike = Spike(at, duration + rise, rise, tasks, kind, str(rng.choice(PROCESSES)))
        if not any(off - 1200.0 < at < on + 600.0 for off, on in boots):
            yield spike
        at += spike.lasts_s + 2400.0 + float(rng.exponential(18_000.0))


def _add_spike(rng: Any, tasks: _Tasks, spike: Spike) -> None:
    starts = spike.at + np.sort(rng.uniform(0.0, 1.0, spike.tasks)) * max(spike.rise_s, 0.5)
    waits = {"io": 0.8, "blocked": 0.93, "memory": 0.5}.get(spike.kind, 0.05)
    tasks.add_work(rng, starts, np.full(spike.tasks, spike.at + spike.lasts_s), waits)


def _sample_trace(
    rng: Any, cores: int, tasks: _Tasks, boots: list[tuple[float, float]], spikes: list[Spike], span: float
) -> NodeTrace:
    running, blocked = (tasks.intervals(blocked=series, downtimes=boots) for series in (False, True))
    ticks = np.arange(rng.uniform(0.0, LOAD_FREQ_S), span, LOAD_FREQ_S)
    active = _count_tasks(running, ticks) + _count_tasks(blocked, ticks)
    reports = int(np.ceil(span / REPORT_S))
    at = np.arange(reports) * REPORT_S + rng.uniform(0.0, REPORT_S) + rng.uniform(0.0, 0.02, reports)
    uptime = at + (float(rng.uniform(1e5, 1e6)) if not boots or boots[0][1] > 0 else 0.0)
    mask = np.ones(len(at), bool)
    restarts = set()
    for off, on in boots:
        uptime = np.where(at >= on, at - on, uptime)
        # Reports resume 8 s after a boot, because the agent is among the last services to start.
        mask &= (at < off) | (at >= on + 8.0)
        restarts.add(int(np.searchsorted(ticks, on)))
    loads = _load_averages(active, restarts)
    at, uptime = at[mask], uptime[mask]
    tick_index = np.maximum(np.searchsorted(ticks, at, side="right") - 1, 0)
    counts = [at - index * REPORT_S / _SAMPLES_PER_REPORT for index in range(_SAMPLES_PER_REPORT)]
    mean = sum(_count_tasks(series, moment) for series in (running, blocked) for moment in counts) / _SAMPLES_PER_REPORT
    one, five, fifteen = (series[tick_index] for series in loads)
    return NodeTrace(
        cores,
        at,
        _count_tasks(running, at),
        _count_tasks(blocked, at),
        mean,
        (one, five, fifteen),
        uptime,
        spikes,
        tasks.episodes,
    )


def _load_averages(active: Array, restarts: set[int]) -> list[Array]:
    """Return the three values of /proc/loadavg after each kernel update, computed as in kernel/sched/loadavg.c."""
    averages = []
    for exp in _EXP:
        load = int(active[:200].mean() * _FIXED) if 0 not in restarts else 0
        values = []
        for number, tasks in enumerate((active * _FIXED).tolist()):
            if number in restarts:
                load = 0
            grown = load * exp + tasks * (_FIXED - exp)
            load = (grown + _FIXED - 1) // _FIXED if tasks >= load else grown // _FIXED
            values.append(load)
        averages.append((np.array(values) + _FIXED // 200) * 100 // _FIXED / 100)
    return averages


def other_metrics(spike: Spike | None, episode: Episode | None, cores: int) -> dict[str, Any]:
    """Return a report's CPU, disk, memory and process metrics.

    The values reflect the cause of the current load: a real `spike`, or an `episode` of harmless load. The kernel's
    pressure (PSI) figures are left out.
    """
    metrics: dict[str, Any] = {
        "cpu_user": 0.15, "cpu_system": 0.04, "cpu_iowait": 0.01, "cpu_steal": 0.0, "cpu_idle": 0.8,
        "device": "mmcblk0", "disk_busy": 0.03, "await_s": 0.004, "memory_left": 0.5, "retransmits": 0.3,
        "temperature_c": 55.0, "throttled": False, "undervoltage": False, "relayed": False, "write_bps": 0.0,
        "processes": {"tailscaled": 0.05, "etcd": 0.1, "k3s": 0.25},
    }  # fmt: skip
    if episode is not None and episode.steal:
        metrics |= {"cpu_user": 0.9 - episode.steal, "cpu_steal": episode.steal, "cpu_idle": 0.05}
    elif episode is not None:
        used_cores = min(episode.tasks * (1.0 - episode.waits), 0.9 * cores)
        metrics |= {"cpu_user": used_cores / cores, "cpu_idle": 0.01}
        metrics["processes"] |= {episode.process: used_cores}
        if episode.waits > 0.5:
            metrics |= {"cpu_iowait": 0.25, "disk_busy": 0.97, "await_s": 0.05}
    if spike is None:
        return metrics
    if spike.kind in ("cpu", "process", "throttled", "undervoltage"):
        metrics |= {"cpu_user": 0.93, "cpu_system": 0.05, "cpu_idle": 0.01, "temperature_c": 74.0}
    if spike.kind == "process":
        metrics["processes"] = metrics["processes"] | {spike.process: min(3.4, 0.12 * spike.tasks + 1.0)}
    elif spike.kind == "io":
        metrics |= {"cpu_user": 0.08, "cpu_iowait": 0.72, "cpu_idle": 0.1, "disk_busy": 0.99, "await_s": 1.4}
        # Each task writes 64 kB at a time. A disk that moves nothing has stalled, which is a fault and not a spike.
        metrics["write_bps"] = spike.tasks * 65536 / metrics["await_s"]
    elif spike.kind == "memory":
        metrics |= {"cpu_user": 0.2, "cpu_system": 0.4, "cpu_iowait": 0.3, "memory_left": 0.015, "disk_busy": 0.9,
                  "await_s": 0.3}  # fmt: skip
    elif spike.kind == "throttled":
        metrics |= {"throttled": True, "temperature_c": 84.0}
    elif spike.kind == "undervoltage":
        metrics |= {"undervoltage": True, "throttled": True, "temperature_c": 58.0}
    elif spike.kind == "steal":
        metrics |= {"cpu_user": 0.3, "cpu_steal": 0.6, "cpu_idle": 0.02}
    elif spike.kind == "blocked":
        # Model an unresponsive file server: the tasks sleep while the local disk and the CPU are idle.
        metrics |= {"cpu_iowait": 0.15, "cpu_idle": 0.7}
    elif spike.kind == "retransmits":
        metrics |= {"cpu_user": 0.5, "cpu_system": 0.4, "cpu_idle": 0.05, "retransmits": 400.0, "relayed": True}
    return metrics
