"""Simulates a machine on which work queues up when CPU is scarce, as a processor-sharing queue.

Each request needs a fixed amount of CPU time, not of wall time. All runnable tasks share the cores that the hypervisor
leaves them, so requests slow down and pile up under CPU steal or during a build, and drain afterwards.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

# Maximum number of concurrent requests. Like a real service with a worker pool, the queue refuses any more.
_WORKERS: Final = 32


class Episode(NamedTuple):
    """A period of harmless extra load, such as a build or CPU steal.

    `steal` is the share of the CPU that the hypervisor takes. `tasks` is the number of extra tasks, which belong to
    `process` and spend the fraction `waits` of their time waiting for the disk.
    """

    at: float
    lasts_s: float
    steal: float = 0.0
    tasks: int = 0
    process: str = ""
    waits: float = 0.0


def serve(
    cores: int, requests: Iterable[tuple[float, float]], episodes: Sequence[Episode]
) -> list[tuple[float, float]]:
    """Simulate the queue, and return the start and end time of each request that is served.

    Each request is (arrival time, CPU seconds). The episodes must not overlap.
    """
    idle = Episode(0.0, 0.0)
    changes = [change for period in episodes for change in ((period.at, period), (period.at + period.lasts_s, idle))]
    events = sorted((*requests, *changes, (math.inf, idle)), key=lambda event: event[0])
    # `service_time` is the total CPU time that one task would have received so far, if the task had wanted the CPU all
    # the time. Every queued request gets CPU at that same rate. So a request finishes when `service_time` has grown,
    # since the request arrived, by the CPU time that the request needs.
    now, service_time, episode = 0.0, 0.0, idle
    queue: list[tuple[float, float]] = []
    served = []
    for at, payload in events:
        while queue:
            speed = (1.0 - episode.steal) * min(1.0, cores / (len(queue) + episode.tasks * (1.0 - episode.waits)))
            finished_at = now + (queue[0][0] - service_time) / speed
            if finished_at > at:
                service_time += (at - now) * speed
                break
            service_time, started_at = heapq.heappop(queue)
            served.append((started_at, now := finished_at))
        now = at
        if isinstance(payload, Episode):
            episode = payload
        elif len(queue) < _WORKERS:
            heapq.heappush(queue, (service_time + payload, at))
    return served
