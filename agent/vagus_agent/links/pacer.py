"""Watches the traffic to each peer, and adapts the probe intervals to it. `pace.py` has the rules."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from time import monotonic
from typing import Protocol

from vagus_agent.config import Config
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.pace import PeerRanking
from vagus_agent.links.prober import Prober
from vagus_agent.links.table import LinkTable
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.links.udp import ProbeSockets
from vagus_agent.schedule import periods, ticks
from vagus_agent.schedule.timer import JobTimer


class ManagedTunnels(Protocol):
    """The methods of `WireGuardService` that are called after each traffic poll."""

    @property
    def is_changing(self) -> bool: ...

    def set_traffic(self, carriers: Mapping[str, str]) -> None: ...

    def fit_packets(self, links: Sequence[LinkMonitor], now: float) -> bool: ...


class ProbePacer:
    """Probes a peer often if there is traffic to it, and rarely if there is none.

    `transport(link)` returns how the link's tunnel reaches the peer, and through which relay. `is_allowed()` returns
    whether probe intervals may vary, and `protected()` the peers whose current path is covered by packet copies.
    `on_tailscale_surge` is called when the traffic on Tailscale's interface rises sharply. The callback should query
    tailscaled, because only tailscaled knows which peer the traffic belongs to. `on_traffic` is called regularly while
    any peer has traffic, `on_news` when a connection may have opened or closed, and `on_adapted` after the probe
    intervals were adapted.
    """

    def __init__(
        self,
        config: Config,
        *,
        prober: Prober,
        sockets: ProbeSockets,
        links: LinkTable,
        traffic: TrafficWatch,
        tunnels: ManagedTunnels,
        transport: Callable[[LinkMonitor], tuple[str, str]],
        is_allowed: Callable[[], bool],
        protected: Callable[[], Collection[str]],
        on_tailscale_surge: Callable[[], None],
        on_traffic: Callable[[], None],
        on_news: Callable[[], None],
        on_adapted: Callable[[], None],
    ) -> None:
        self._config = config
        self._prober = prober
        self._sockets = sockets
        self._links = links
        self._traffic = traffic
        self._tunnels = tunnels
        self._transport = transport
        self._is_allowed = is_allowed
        self._protected = protected
        self._on_tailscale_surge = on_tailscale_surge
        self._ranking = PeerRanking()
        self._on_traffic = on_traffic
        self._on_news = on_news
        self._on_adapted = on_adapted
        self._polled_at = monotonic()
        self.timer = JobTimer()

    def reconfigure(self, config: Config) -> None:
        self._config = config

    async def run(self) -> None:
        active, adapted_at = True, monotonic()
        while True:
            await self.timer.wait(periods.TRAFFIC_GLANCE, active=active)
            now, exposed = monotonic(), self._has_exposed_peers()
            if has_news := self._traffic.glance(self._links.carriers(), now):
                self._on_news()
            poll_s = periods.TRAFFIC_POLL.active_s if active else periods.TRAFFIC_POLL.calm_s
            if has_news or exposed or self.timer.is_hurried or now - self._polled_at > poll_s:
                await self.poll()
            elif active or self._has_lively_links() or ticks.is_due(periods.CALM_PACE_S, adapted_at, now):
                self._follow_tunnels()
                self.apply()
            else:
                continue
            adapted_at = now
            if active := exposed or any(link.in_use for link in self._links.all):
                self._on_traffic()
            self._on_adapted()

    def _has_lively_links(self) -> bool:
        return self._tunnels.is_changing or any(link.in_use or link.wide_lost for link in self._links.all)

    def _has_exposed_peers(self) -> bool:
        """Return whether a peer has no packet copies, so that only fast probes would protect its new traffic."""
        exposed = self._links.by_peer.keys() - self._protected() if self._config.steering.enabled else set()
        return bool(exposed and exposed & self._links.reachable_peers())

    def _follow_tunnels(self) -> None:
        self._prober.set_transports(self._transport, monotonic())
        self._prober.stale |= self._tunnels.fit_packets(self._prober.links, monotonic())

    async def poll(self) -> None:
        """Read the traffic counters, rank the peers again, and apply the resulting probe intervals."""
        self._polled_at = monotonic()
        in_use = await self._traffic.poll(self._links.carriers(), monotonic())
        carried = in_use.keys() | self._traffic.connected
        self._tunnels.set_traffic({peer: path for peer, path in self._links.carriers().items() if peer in carried})
        self._follow_tunnels()
        self._ranking.update(in_use, self._traffic.members, self._links.by_peer, monotonic())
        self.apply()
        tailscale = self._config.tailscale
        if (
            tailscale is not None
            and len(self._ranking.watched | self._ranking.busy) < len(self._links.by_peer)
            and self._traffic.has_surged(tailscale.path, monotonic())
        ):
            self._on_tailscale_surge()

    def apply(self) -> None:
        """Update the probe intervals without reading the traffic again.

        Call this when a peer has moved to another path.
        """
        watched = self._ranking.watched if self._is_allowed() else None
        self._sockets.set_pace(watched, self._links.carriers(), self._ranking.busy, self._protected())
