"""Decides when to read the traffic of each peer, and when to adapt the probe intervals. `links/pace.py` sets them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Literal

from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.job import ROUNDING_S, JobSchedule, tick_after
from vagus_agent.links.pace import PeerRanking
from vagus_agent.links.table import LinkTable

# "read" reads each peer's traffic and adapts the probe intervals, and "adapt" does only the latter.
PaceStep = Literal["read", "adapt", "skip"]


class ProbePacer:
    """When `schedule` is due, call `choose_step`, carry out the step, and call `finish_step`."""

    def __init__(self, links: LinkTable, origin: float, now: float) -> None:
        self.schedule = JobSchedule(origin, now)
        self.ranking = PeerRanking()
        self.is_active = True
        self._links, self._origin = links, origin
        self._read_at = self._adapted_at = now
        self._has_exposed_peers = False

    def choose_step(self, has_news: bool, tunnels_changing: bool, exposed: set[str], now: float) -> PaceStep:
        """`exposed` names the peers without packet copies. Only fast probes would protect their new traffic."""
        self._has_exposed_peers = bool(exposed and exposed & self._links.reachable_peers())
        read_s = periods.TRAFFIC_POLL.active_s if self.is_active else periods.TRAFFIC_POLL.calm_s
        if has_news or self._has_exposed_peers or self.schedule.is_hurried or now - self._read_at > read_s:
            return "read"
        is_lively = self.is_active or tunnels_changing or any(link.in_use or link.wide.lost for link in self._links.all)
        is_due = tick_after(periods.CALM_PACE_S, self._adapted_at, self._origin) <= now + ROUNDING_S
        return "adapt" if is_lively or is_due else "skip"

    def on_traffic(self, traffic: Mapping[str, float], members: Collection[str], now: float) -> None:
        self._read_at = now
        self.ranking.update(traffic, members, self._links.by_peer, now, self._links.monitored)

    def finish_step(self, step: PaceStep, now: float) -> None:
        if step != "skip":
            self._adapted_at = now
            self.is_active = self._has_exposed_peers or any(link.in_use for link in self._links.all)
        self.schedule.plan(periods.TRAFFIC_GLANCE, now, active=self.is_active)
