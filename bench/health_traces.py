"""Seeded models of a node's disk and CPU, with one sample a minute. They are assumptions, not recordings."""

from __future__ import annotations

import math
from random import Random
from typing import Final, NamedTuple

STEP_S: Final = 60.0
HOUR: Final = 60
DAY: Final = 24 * HOUR
GB: Final = 1e9
DISK_KINDS: Final = ("quiet", "nightly backup", "rotated logs", "image pulls", "large archive")
CPU_KINDS: Final = ("quiet", "nightly job", "builds", "steady work")


class DiskTrace(NamedTuple):
    size: float
    free: list[float]


def healthy_disk(kind: str, days: int, random: Random) -> DiskTrace:
    """Return a disk that never runs out of space. Its regular use takes up to 70 % of the free space."""
    is_archive = kind == "large archive"
    size = GB * random.choice((2000, 4000, 8000) if is_archive else (16, 32, 64, 128, 500))
    room = size * (random.uniform(0.04, 0.3) if is_archive else random.uniform(0.3, 0.8))
    use = [room * 0.05 * minute / (100 * DAY) + random.random() * 5e6 for minute in range(days * DAY)]

    def write(start: int, amount: float, writing: int, kept: int) -> None:
        for minute in range(max(start, 0), min(start + writing + kept, len(use))):
            use[minute] += amount * min((minute - start + 1) / writing, 1)

    at, amount, length = random.randrange(DAY), room * random.uniform(0.1, 0.65), random.randint(10, 3 * HOUR)
    for start in range(at - DAY, len(use), DAY):
        if kind == "nightly backup":
            write(start, amount * random.uniform(0.92, 1.08), length, random.randint(10, 2 * HOUR))
        elif kind == "rotated logs":
            write(start, amount * random.uniform(0.4, 0.8), DAY, 0)
        elif kind == "image pulls":
            for _ in range(random.randint(0, 4)):
                write(start + random.randrange(DAY), room * random.uniform(0.01, 0.08), random.randint(1, 8), 2 * DAY)
        elif is_archive and random.random() < 0.2:
            write(start, room * random.uniform(0.01, 0.15), random.randint(10, 6 * HOUR), 7 * DAY)
    return DiskTrace(size, [room - each for each in use])


def with_leak(trace: DiskTrace, start: int, random: Random) -> DiskTrace:
    """Add uneven growth that fills the disk in 2 hours to 3 days. The trace ends when the disk is full."""
    rate = trace.free[start] / math.exp(random.uniform(math.log(2 * HOUR), math.log(3 * DAY)))
    free, leaked, factor = trace.free[:start], 0.0, 1.0
    for minute, value in enumerate(trace.free[start:]):
        factor = factor if minute % 20 else random.uniform(0.5, 1.5)
        leaked += rate * factor
        if value <= leaked:
            break
        free.append(value - leaked)
    return DiskTrace(trace.size, free)


def healthy_cpu(kind: str, days: int, random: Random) -> list[float]:
    """Return the used share of all cores. Every kind of node upgrades its packages about once a week."""
    base = random.uniform(0.55, 0.8) if kind == "steady work" else random.uniform(0.02, 0.3)
    shares = [min(max(random.gauss(base, 0.08), 0.0), 1.0) for _ in range(days * DAY)]
    at, length = random.randrange(DAY), random.uniform(10, 2 * HOUR)
    for day in range(0, len(shares), DAY):
        jobs = [(random.randrange(DAY), random.uniform(2, 25))] if random.random() < 1 / 7 else []
        if kind == "nightly job":
            jobs.append((at, length * random.uniform(0.8, 1.2)))
        elif kind == "builds":
            jobs += [(random.randrange(DAY), random.lognormvariate(2.3, 0.8)) for _ in range(random.randint(0, 3))]
        for start, minutes in jobs:
            for minute in range(day + start, min(day + start + round(minutes), len(shares))):
                shares[minute] = random.uniform(0.92, 1.0)
    return shares


def runaway(random: Random) -> list[float]:
    """Return 8 hours in which a process uses all cores, with rare dips."""
    return [0.7 if random.random() < 0.01 else random.uniform(0.93, 1.0) for _ in range(8 * HOUR)]
