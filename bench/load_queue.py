"""A machine on which work queues up when cores are short: a processor-sharing queue.

Each request needs an amount of CPU time, not of wall time. All runnable tasks share the cores that the host leaves, so
requests take longer and pile up under steal or beside a build, and drain afterwards.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

# Services have a limited number of workers: more requests are refused.
_WORKERS: Final = 32


class Episode(NamedTuple):
    """Ordinary trouble. `steal`: the host's share of the CPU. `tasks`: of `process`, which wait for the disk for the
    share `waits` of their time."""

    at: float
    lasts_s: float
    steal: float = 0.0
    tasks: int = 0
    process: str = ""
    waits: float = 0.0


def serve(
    cores: int, requests: Iterable[tuple[float, float]], episodes: Sequence[Episode]
) -> list[tuple[float, float]]:
    """Start and end of each request that is served. `requests`: arrival and CPU seconds; episodes do not overlap."""
    calm = Episode(0.0, 0.0)
    changes = [change for each in episodes for change in ((each.at, each), (each.at + each.lasts_s, calm))]
    events = sorted((*requests, *changes, (math.inf, calm)), key=lambda event: event[0])
    # `given`: the CPU time of a task that was always runnable. A request ends when that has grown by what it needs.
    now, given, episode = 0.0, 0.0, calm
    queue: list[tuple[float, float]] = []
    served = []
    for at, what in events:
        while queue:
            speed = (1.0 - episode.steal) * min(1.0, cores / (len(queue) + episode.tasks * (1.0 - episode.waits)))
            done = now + (queue[0][0] - given) / speed
            if done > at:
                given += (at - now) * speed
                break
            given, began = heapq.heappop(queue)
            served.append((began, now := done))
        now = at
        if isinstance(what, Episode):
            episode = what
        elif len(queue) < _WORKERS:
            heapq.heappush(queue, (given + what, at))
    return served
