"""Reads the traffic counters when the core asks for them, and tells the tunnels which peers have traffic."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from time import monotonic

from vagus_agent.base.component import Component
from vagus_agent.base.schedule.ticks import Wakeup
from vagus_agent.config import Config, Network
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.pods.pod_watch import PodWatch
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.links.tunnels import Tunnels
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.overlay.watch import TailscaleWatch


@dataclass
class TrafficPoller(Component):
    core: AgentCore
    traffic: TrafficWatch
    tunnels: Tunnels
    tailscale: TailscaleWatch
    pods: PodWatch
    # Returns how a link's tunnel reaches the peer, and through which relay.
    transport: Callable[[LinkMonitor], tuple[str, str]]
    due: Wakeup = field(default_factory=Wakeup)

    async def start(self) -> None:
        await self.poll()

    def reconfigure(self, config: Config) -> None:
        self.traffic.reconfigure(config)

    async def run(self) -> None:
        while True:
            await self.due.wait_until(inf)
            has_news = self.traffic.glance(self.core.links.carriers(), monotonic())
            step = self.core.on_glance(has_news, self.tunnels.is_changing, monotonic())
            if step == "read":
                await self.poll()
            elif step == "adapt":
                self._follow_tunnels()
            self.core.on_step_done(step, monotonic())

    async def on_tailscale_peers(
        self, path: str, carried: Mapping[str, int], subnets: Mapping[str, Sequence[Network]]
    ) -> None:
        self.traffic.record_counters(path, carried, monotonic())
        self.core.on_tunnel_bytes(path, carried, monotonic())
        self.pods.set_advertised_subnets(subnets)
        await self.poll()

    async def poll(self) -> None:
        links, ranking = self.core.links, self.core.pacer.ranking
        in_use = await self.traffic.poll(links.carriers(), monotonic())
        carried = in_use.keys() | self.traffic.connected
        self.tunnels.set_traffic({peer: path for peer, path in links.carriers().items() if peer in carried})
        self._follow_tunnels()
        self.core.on_traffic(in_use, self.traffic.members, monotonic())
        self.core.on_retransmissions(self.traffic.retransmitted, monotonic())
        # Only tailscaled knows to which peer new traffic on its interface belongs.
        tailscale, has_quiet_peers = (
            self.core.config.tailscale,
            len(ranking.watched | ranking.busy) < len(links.by_peer),
        )
        if tailscale is not None and has_quiet_peers and self.traffic.has_surged(tailscale.path, monotonic()):
            self.tailscale.check_soon()

    def _follow_tunnels(self) -> None:
        prober = self.core.prober
        prober.set_transports(self.transport, monotonic())
        prober.stale |= self.tunnels.fit_packets(prober.links, monotonic())
