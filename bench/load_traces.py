"""Generates reproducible load traces for eight kinds of machine: the agent's reports, and the ground truth.

A node is modelled as tasks in continuous time, each either runnable or waiting for a disk. Task counts are sampled when
an agent would sample them, and load averages use the kernel's own timing and fixed-point arithmetic. Lag and noise are
therefore realistic.

    ordinary   background load that follows the time of day, bursts of 1-2 s, hourly cron jobs of 30-90 s,
               boot storms of 60-150 s, and each machine's own workload (`MACHINES`)
    spikes     8 to 30 extra tasks (scaled up above four cores), starting at once or ramping up over 20-60 s,
               and lasting 1.5 to 10 minutes; each has a cause, with matching metrics

On five machines, a task's duration does not depend on other load. On the other three, work queues up (`load_queue.py`).

Ordinary load should not wake anybody, so an alert outside a spike counts as false.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import numpy as np

from load_queue import Episode, serve

REPORT_S: Final = 2.0
# The number of times that an agent samples the task count per report.
_COUNTS: Final = 4
DAY_S: Final = 86400.0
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


class Node(NamedTuple):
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

    def work(self, rng: Any, starts: Array, ends: Array, waits: float) -> None:
        """Add tasks that live from `starts` to `ends`, switching between running and blocked every second or two."""
        for start, end in zip(starts, ends, strict=True):
            cuts = np.cumsum(rng.exponential(2.0, max(4, int((end - start) * 0.8) + 8)))
            edges = np.concatenate(([0.0], cuts[cuts < end - start], [end - start])) + start
            state = rng.random(len(edges) - 1)
            for blocked, chosen in ((True, state < waits), (False, (state >= waits) & (state < 0.95))):
                self.add(edges[:-1][chosen], np.diff(edges)[chosen], blocked=blocked)

    def job(self, rng: Any, start: float, count: int, lasts_s: float, waits: float) -> None:
        """Add `count` tasks that start and end together."""
        self.work(rng, np.full(count, start), np.full(count, start + lasts_s), waits)

    def counter(self, *, blocked: bool, but: list[tuple[float, float]]) -> tuple[Array, Array]:
        """Return the sorted start and end times of tasks, leaving out any that overlap a downtime in `but`."""
        starts = np.concatenate([piece[0] for piece in self._pieces[blocked]] or [np.empty(0)])
        ends = np.concatenate([piece[1] for piece in self._pieces[blocked]] or [np.empty(0)])
        for off, on in but:
            kept = (ends <= off) | (starts >= on)
            starts, ends = starts[kept], ends[kept]
        return np.sort(starts), np.sort(ends)


def _count(tasks: tuple[Array, Array], at: Array) -> Array:
    return np.searchsorted(tasks[0], at, side="right") - np.searchsorted(tasks[1], at, side="right")


# --- machines ------------------------------------------------------------------------------------------------------


def _pi(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a Pi's load. Every fourth Pi also has heavy legitimate work: constantly, in working hours, or nightly."""
    shape = str(rng.choice(("always", "working hours", "nights"))) if number % 4 == 3 else "none"
    means = {"always": (3.0, 6.0), "working hours": (1.5, 3.5)}.get(shape, (0.3, 1.2))
    _background(rng, tasks, span, means, hours=shape == "working hours")
    _cron(rng, tasks, span, 6)
    if shape == "nights":
        hour, count, long = rng.uniform(0.0, 6.0), int(rng.integers(3, 5)), rng.uniform(1200.0, 5400.0)
        for day in range(int(span / DAY_S) + 1):
            tasks.job(rng, (day * 24 + hour) * 3600.0 + rng.uniform(0.0, 60.0), count, long, 0.3)


def _zero(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a Pi Zero's load: three tasks for about 8 s several times an hour, like a sensor script."""
    _background(rng, tasks, span, (0.3, 0.6))
    _cron(rng, tasks, span, 2)
    for start, lasts in _turns(rng, span, 900.0, (5.0, 11.0)):
        tasks.job(rng, start, 3, lasts, 0.2)


def _vps(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a VPS's load: its hypervisor steals CPU for up to a minute, and tasks pile up meanwhile."""
    _background(rng, tasks, span, (0.4, 1.0))
    _cron(rng, tasks, span, 3)
    for start, lasts in _turns(rng, span, 2400.0, (8.0, 60.0)):
        tasks.job(rng, start, int(rng.integers(2, 5)), lasts, 0.05)


def _builds(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a build server's load: repeated builds that last minutes, with one job per core or up to two more."""
    _background(rng, tasks, span, (0.5, 1.5))
    _cron(rng, tasks, span, 6)
    for start, lasts in _turns(rng, span, 9000.0, (30.0, 900.0)):
        tasks.job(rng, start, int(rng.integers(8, 11)), lasts, 0.1)


def _k3s(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a k3s node's load: pods that start, spend a while unpacking, compiling or reading, and stop."""
    _background(rng, tasks, span, (0.6, 1.6))
    _cron(rng, tasks, span, 4)
    for start, lasts in _turns(rng, span, 900.0, (5.0, 40.0)):
        tasks.job(rng, start, int(rng.integers(2, 7)), lasts, 0.3)


def _oversold(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add an oversold VPS's load: a dozen times a day, its hypervisor takes 40 to 80 % of the CPU for 10 to 600 s."""
    turns = _turns(rng, span, DAY_S / 12 - 305.0, (10.0, 600.0))
    _queue(rng, tasks, span, 2, (0.25, 0.45), [Episode(*turn, steal=rng.uniform(0.4, 0.8)) for turn in turns])


def _make(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add the load of running `make -j12` six times a day, for up to 15 minutes each."""
    turns = _turns(rng, span, DAY_S / 6, (30.0, 900.0))
    _queue(rng, tasks, span, 8, (0.6, 1.3), [Episode(*turn, tasks=12, process="cc1", waits=0.03) for turn in turns])


def _backup(rng: Any, tasks: _Tasks, span: float, number: int) -> None:
    """Add a nightly backup that saturates the disk for 10 to 40 minutes. It is harmless, but as large as a spike."""
    hour, count = rng.uniform(1.0, 5.0), int(rng.integers(8, 13))
    starts = np.arange(hour * 3600.0, span, DAY_S).tolist()
    nights = [Episode(at, rng.uniform(600.0, 2400.0), tasks=count, process="restic", waits=0.7) for at in starts]
    _queue(rng, tasks, span, 4, (0.3, 1.2), nights)


def _queue(
    rng: Any, tasks: _Tasks, span: float, cores: int, busy: tuple[float, float], episodes: list[Episode]
) -> None:
    """Add queued requests that each need 1/3 s of CPU on average. `busy` is the range of cores they keep busy."""
    at = rng.uniform(0.0, span, rng.poisson(3 * rng.uniform(*busy) * span))
    requests = zip(at.tolist(), rng.exponential(1 / 3, len(at)).tolist(), strict=True)
    starts, ends = np.array(serve(cores, requests, episodes)).T
    tasks.add(starts, ends - starts, blocked=False)
    tasks.episodes = episodes
    for each in episodes:
        tasks.job(rng, each.at, each.tasks, each.lasts_s, each.waits)


class Machine(NamedTuple):
    cores: int
    ordinary: Callable[[Any, _Tasks, float, int], None]


MACHINES: Final = {
    "Pi, 4 cores": Machine(4, _pi),
    "Pi Zero, 1 core": Machine(1, _zero),
    "VPS, 2 cores": Machine(2, _vps),
    "builds, 8 cores": Machine(8, _builds),
    "k3s, 4 cores": Machine(4, _k3s),
    "steal, 2 cores": Machine(2, _oversold),
    "make -j12, 8 cores": Machine(8, _make),
    "nightly backup, 4 cores": Machine(4, _backup),
}


def node(machine: str, seed: int, number: int, days: float) -> Node:
    """Generate the trace of node `number` for this kind of machine and this seed."""
    cores, ordinary = MACHINES[machine]
    rng = np.random.default_rng((seed, number, list(MACHINES).index(machine)))
    span = days * DAY_S
    tasks = _Tasks()
    ordinary(rng, tasks, span, number)
    boots = [(0.0, 0.0)] if rng.random() < 0.1 else []
    for _ in range(rng.poisson(0.15 * days)):
        off = float(rng.uniform(0.02, 0.98) * span)
        boots.append((off, off + float(rng.uniform(20.0, 60.0))))
    boots.sort()
    for _, on in boots:
        count = int(rng.integers(8, 21) * max(cores, 4) / 4)
        starts = on + rng.uniform(0.0, 10.0, count)
        tasks.work(rng, starts, on + rng.uniform(60.0, 150.0) * rng.uniform(0.7, 1.0, count), 0.35)
    spikes = list(_spikes(rng, span, boots, max(cores, 4) / 4))
    for spike in spikes:
        _spike(rng, tasks, spike)
    return _reports(rng, cores, tasks, boots, spikes, span)


def _often(rng: Any, span: float, every_s: float) -> Iterator[float]:
    yield from rng.uniform(0.0, span, rng.poisson(span / every_s)).tolist()


def _turns(rng: Any, span: float, pause_s: float, lasts: tuple[float, float]) -> Iterator[tuple[float, float]]:
    """Yield (start, duration) for a recurring activity whose runs never overlap."""
    at = float(rng.exponential(pause_s))
    while at < span:
        long = float(rng.uniform(*lasts))
        yield at, long
        at += long + float(rng.exponential(pause_s))


def _background(rng: Any, tasks: _Tasks, span: float, means: tuple[float, float], *, hours: bool = False) -> None:
    """Add background tasks, mostly short ones, at a rate that follows the time of day or working hours.

    `means` is the range for the average number of concurrent tasks.
    """
    mean, length = rng.uniform(*means), 2.5 if means[1] > 2.0 else 0.7
    swing, noon = rng.uniform(0.2, 0.7), rng.uniform(0.0, DAY_S)
    at = rng.uniform(0.0, span, rng.poisson(mean / length * (1 + swing) * span))
    day = 1 + swing * np.cos((at - noon) / DAY_S * 2 * np.pi)
    if hours:
        # Working-hours load stays below the size of a spike: no detector could tell a larger daily rise from a spike
        # until it had seen it repeat.
        hour = (at / 3600.0) % 24
        day = day * (0.15 + 0.85 * np.clip(np.minimum(hour - 8.0, 17.0 - hour) * 6, 0.0, 1.0))
    at = at[rng.random(len(at)) * (1 + swing) < day]
    lasts = rng.choice((0.4, 4.0, 20.0), len(at), p=(0.9, 0.09, 0.01)) * rng.exponential(1.0, len(at)) * length / 0.92
    waits = rng.random(len(at)) < 0.12
    tasks.add(at[~waits], lasts[~waits], blocked=False)
    tasks.add(at[waits], lasts[waits], blocked=True)
    # Add brief bursts of many tasks, like kubelet housekeeping, compactions and container probes.
    for start in _often(rng, span, 150.0):
        count = int(rng.integers(2, 9))
        tasks.add(start + rng.uniform(0.0, 0.4, count), rng.uniform(0.2, 2.5, count), blocked=False)


def _cron(rng: Any, tasks: _Tasks, span: float, most: int) -> None:
    minute, most = rng.uniform(0.0, 3600.0), int(rng.integers((most + 1) // 2, most + 1))
    for hour in range(int(span / 3600.0) + 1):
        start = hour * 3600.0 + minute + rng.uniform(0.0, 8.0)
        tasks.job(rng, start, int(rng.integers(min(2, most), most + 1)), rng.uniform(30.0, 90.0), 0.25)


def _spikes(rng: Any, span: float, boots: list[tuple[float, float]], scale: float) -> Iterator[Spike]:
    at = 3600.0 + float(rng.uniform(0.0, 10_000.0))
    while at < span - 1500.0:
        lasts = float(rng.uniform(90.0, 600.0))
        rise = float(rng.uniform(20.0, 60.0)) if rng.random() < 0.3 else 0.0
        kind, tasks = str(rng.choice(KINDS)), round(int(rng.integers(8, 31)) * scale)
        spike = Spike(at, lasts + rise, rise, tasks, kind, str(rng.choice(PROCESSES)))
        if not any(off - 1200.0 < at < on + 600.0 for off, on in boots):
            yield spike
        at += spike.lasts_s + 2400.0 + float(rng.exponential(18_000.0))


def _spike(rng: Any, tasks: _Tasks, spike: Spike) -> None:
    starts = spike.at + np.sort(rng.uniform(0.0, 1.0, spike.tasks)) * max(spike.rise_s, 0.5)
    waits = {"io": 0.8, "blocked": 0.93, "memory": 0.5}.get(spike.kind, 0.05)
    tasks.work(rng, starts, np.full(spike.tasks, spike.at + spike.lasts_s), waits)


def _reports(
    rng: Any, cores: int, tasks: _Tasks, boots: list[tuple[float, float]], spikes: list[Spike], span: float
) -> Node:
    running, blocked = (tasks.counter(blocked=each, but=boots) for each in (False, True))
    ticks = np.arange(rng.uniform(0.0, LOAD_FREQ_S), span, LOAD_FREQ_S)
    active = _count(running, ticks) + _count(blocked, ticks)
    reports = int(np.ceil(span / REPORT_S))
    at = np.arange(reports) * REPORT_S + rng.uniform(0.0, REPORT_S) + rng.uniform(0.0, 0.02, reports)
    uptime = at + (float(rng.uniform(1e5, 1e6)) if not boots or boots[0][1] > 0 else 0.0)
    kept = np.ones(len(at), bool)
    restarts = set()
    for off, on in boots:
        uptime = np.where(at >= on, at - on, uptime)
        # Reports resume 8 s after a boot, because the agent is among the last services to start.
        kept &= (at < off) | (at >= on + 8.0)
        restarts.add(int(np.searchsorted(ticks, on)))
    loads = _averages(active, restarts)
    at, uptime = at[kept], uptime[kept]
    seen = np.maximum(np.searchsorted(ticks, at, side="right") - 1, 0)
    counts = [at - turn * REPORT_S / _COUNTS for turn in range(_COUNTS)]
    mean = sum(_count(each, moment) for each in (running, blocked) for moment in counts) / _COUNTS
    one, five, fifteen = (each[seen] for each in loads)
    return Node(
        cores, at, _count(running, at), _count(blocked, at), mean, (one, five, fifteen), uptime, spikes, tasks.episodes
    )


def _averages(active: Array, restarts: set[int]) -> list[Array]:
    """Return the three values of /proc/loadavg after each kernel update, computed as in kernel/sched/loadavg.c."""
    shown = []
    for exp in _EXP:
        load = int(active[:200].mean() * _FIXED) if 0 not in restarts else 0
        values = []
        for number, tasks in enumerate((active * _FIXED).tolist()):
            if number in restarts:
                load = 0
            grown = load * exp + tasks * (_FIXED - exp)
            load = (grown + _FIXED - 1) // _FIXED if tasks >= load else grown // _FIXED
            values.append(load)
        shown.append((np.array(values) + _FIXED // 200) * 100 // _FIXED / 100)
    return shown


def figures(spike: Spike | None, episode: Episode | None, cores: int) -> dict[str, Any]:
    """Return a report's other metrics, matching the current spike or episode, for a machine without PSI."""
    signs: dict[str, Any] = {
        "cpu_user": 0.15, "cpu_system": 0.04, "cpu_iowait": 0.01, "cpu_steal": 0.0, "cpu_idle": 0.8,
        "device": "mmcblk0", "disk_busy": 0.03, "await_s": 0.004, "memory_left": 0.5, "retransmits": 0.3,
        "temperature_c": 55.0, "throttled": False, "undervoltage": False, "relayed": False,
        "processes": {"tailscaled": 0.05, "etcd": 0.1, "k3s": 0.25},
    }  # fmt: skip
    if episode is not None and episode.steal:
        signs |= {"cpu_user": 0.9 - episode.steal, "cpu_steal": episode.steal, "cpu_idle": 0.05}
    elif episode is not None:
        taken = min(episode.tasks * (1.0 - episode.waits), 0.9 * cores)
        signs |= {"cpu_user": taken / cores, "cpu_idle": 0.01}
        signs["processes"] |= {episode.process: taken}
        if episode.waits > 0.5:
            signs |= {"cpu_iowait": 0.25, "disk_busy": 0.97, "await_s": 0.05}
    if spike is None:
        return signs
    if spike.kind in ("cpu", "process", "throttled", "undervoltage"):
        signs |= {"cpu_user": 0.93, "cpu_system": 0.05, "cpu_idle": 0.01, "temperature_c": 74.0}
    if spike.kind == "process":
        signs["processes"] = signs["processes"] | {spike.process: min(3.4, 0.12 * spike.tasks + 1.0)}
    elif spike.kind == "io":
        signs |= {"cpu_user": 0.08, "cpu_iowait": 0.72, "cpu_idle": 0.1, "disk_busy": 0.99, "await_s": 1.4}
    elif spike.kind == "memory":
        signs |= {"cpu_user": 0.2, "cpu_system": 0.4, "cpu_iowait": 0.3, "memory_left": 0.015, "disk_busy": 0.9,
                  "await_s": 0.3}  # fmt: skip
    elif spike.kind == "throttled":
        signs |= {"throttled": True, "temperature_c": 84.0}
    elif spike.kind == "undervoltage":
        signs |= {"undervoltage": True, "throttled": True, "temperature_c": 58.0}
    elif spike.kind == "steal":
        signs |= {"cpu_user": 0.3, "cpu_steal": 0.6, "cpu_idle": 0.02}
    elif spike.kind == "blocked":
        # Model an unresponsive file server: the tasks sleep while the local disk and the CPU are idle.
        signs |= {"cpu_iowait": 0.15, "cpu_idle": 0.7}
    elif spike.kind == "retransmits":
        signs |= {"cpu_user": 0.5, "cpu_system": 0.4, "cpu_idle": 0.05, "retransmits": 400.0, "relayed": True}
    return signs
