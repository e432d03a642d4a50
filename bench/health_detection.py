"""Counts the false and the missed alerts of the disk and CPU rules, beside a plain threshold and a linear forecast."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from random import Random
from typing import Final

import health_traces as traces
import table
from health_traces import DAY, HOUR, STEP_S, DiskTrace
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_faults.cpu import CpuWatch
from vagus_lab.offline.messages import report, system
from vagus_protocol.messages import Disk

_HEALTHY_DAYS: Final = 100
_FAULTS_PER_NODE: Final = 2
# A warning that leaves fewer minutes than this before the disk is full counts as missed.
_MIN_NOTICE: Final = 30

Figures = dict[str, dict[str, float]]


def _vagus_disk(trace: DiskTrace) -> Iterator[bool]:
    detector = MachineDetector()
    for minute, free in enumerate(trace.free):
        # The forecast takes one sample in five minutes, so more reports would only slow the benchmark down.
        if minute % 5 == 0:
            now, disk = minute * STEP_S, Disk(mount="/", used=1 - free / trace.size, free_bytes=int(free))
            detector.on_report("pi", report("pi", minute, system=system(disks=(disk,)), interval_s=5 * STEP_S), now)
            detector.pop_updates()
        yield bool(detector.verdicts("pi"))


def _threshold_disk(trace: DiskTrace) -> Iterator[bool]:
    active = False
    for free in trace.free:
        yield (active := free / trace.size <= (0.12 if active else 0.1))


def _linear_disk(trace: DiskTrace) -> Iterator[bool]:
    """Alert if, for an hour, less than 40 % is free and a line through the last 6 hours reaches zero within a day."""

    def predictions() -> Iterator[bool]:
        runs_out = False
        for minute, free in enumerate(trace.free):
            if free / trace.size >= 0.4 or minute < 6 * HOUR:
                runs_out = False
            elif minute % 10 == 0:
                samples = trace.free[minute - 6 * HOUR : minute + 1 : 10]
                slope, intercept = statistics.linear_regression(range(-6 * HOUR, 1, 10), samples)
                runs_out = intercept + slope * DAY < 0
            yield runs_out

    return _lasting(predictions(), HOUR)


def _vagus_cpu(shares: list[float]) -> Iterator[bool]:
    watch, is_open = CpuWatch(), False
    for minute, share in enumerate(shares):
        watch.observe(share, STEP_S, minute * STEP_S)
        is_open = watch.busy_s > 0 if is_open else watch.is_unusual
        yield is_open


def _lasting(conditions: Iterable[bool], minutes: int) -> Iterator[bool]:
    length = 0
    for condition in conditions:
        length = length + 1 if condition else 0
        yield length >= minutes


_DISK_RULES: Final = {"vagus": _vagus_disk, "90 % used": _threshold_disk, "linear forecast": _linear_disk}
_CPU_RULES: Final[dict[str, Callable[[list[float]], Iterator[bool]]]] = {
    "vagus": _vagus_cpu,
    "90 % for 15 min": lambda shares: _lasting((share >= 0.9 for share in shares), 15),
    "90 % for 1 h": lambda shares: _lasting((share >= 0.9 for share in shares), HOUR),
}


def _alerts(states: Iterable[bool]) -> list[int]:
    """Return the minutes at which an alert began."""
    return [minute for minute, (before, after) in enumerate(pairwise((False, *states))) if after and not before]


def _summary(false: list[int], minutes: list[int]) -> dict[str, float]:
    """`false` has each node's number of false alerts, and `minutes` has an entry for each fault that was found."""
    faults = len(false) * _FAULTS_PER_NODE
    return {
        "false_per_100_days": 100 * statistics.mean(false) / _HEALTHY_DAYS,
        "worst_node": max(false),
        "faults": faults,
        "missed": faults - len(minutes),
        "median_h": statistics.median(minutes or [0]) / HOUR,
    }


def _measure_disk(rule: Callable[[DiskTrace], Iterator[bool]], nodes: int, seed: int) -> dict[str, float]:
    random, false, notices = Random(seed), [], []
    for kind in traces.DISK_KINDS * nodes:
        healthy = traces.healthy_disk(kind, _HEALTHY_DAYS, random)
        false.append(len(_alerts(rule(healthy))))
        for _ in range(_FAULTS_PER_NODE):
            start = random.randrange(2 * DAY, 4 * DAY)
            leak = traces.with_leak(healthy, start, random)
            notices += [
                len(leak.free) - at for at in _alerts(rule(leak)) if start <= at <= len(leak.free) - _MIN_NOTICE
            ][:1]
    return _summary(false, notices)


def _measure_cpu(rule: Callable[[list[float]], Iterator[bool]], nodes: int, seed: int) -> dict[str, float]:
    random, false, delays = Random(seed), [], []
    for kind in traces.CPU_KINDS * nodes:
        healthy = traces.healthy_cpu(kind, _HEALTHY_DAYS, random)
        false.append(len(_alerts(rule(healthy))))
        for _ in range(_FAULTS_PER_NODE):
            start = random.randrange(2 * DAY, 20 * DAY)
            states = list(rule(healthy[:start] + traces.runaway(random)))
            delays += _alerts(states[start:])[:1]
    return _summary(false, delays)


def measure(nodes: int, seed: int) -> dict[str, Figures]:
    """Run each rule on the same traces, with `nodes` nodes of each kind."""
    return {
        "disk": {name: _measure_disk(rule, nodes, seed) for name, rule in _DISK_RULES.items()},
        "cpu": {name: _measure_cpu(rule, nodes, seed) for name, rule in _CPU_RULES.items()},
    }


def show(figures: dict[str, Figures]) -> None:
    for key, title, time in (("disk", "Disk space", "median notice"), ("cpu", "Busy CPU", "median delay")):
        rows = [
            [
                name,
                f"{row['false_per_100_days']:.2f}",
                row["worst_node"],
                f"{row['missed']} of {row['faults']}",
                f"{row['median_h']:.1f} h",
            ]
            for name, row in figures[key].items()
        ]
        table.show(
            title, ["", "false per node in 100 days", f"worst node in {_HEALTHY_DAYS} days", "missed", time], rows
        )
