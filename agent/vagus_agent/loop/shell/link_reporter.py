"""Describes links for reports and for the `doctor` command, and publishes their state changes as events."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from time import monotonic

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.links.tunnels import Tunnels
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.overlay.access_watch import AccessWatch
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.uplink import report
from vagus_agent.uplink.events import EventPublisher
from vagus_protocol.messages import Link, LinkState


@dataclass(frozen=True, kw_only=True)
class LinkReporter(Component):
    """Combines a link's probe results with data from the path selector, Tailscale and WireGuard."""

    core: AgentCore
    tailscale: TailscaleWatch
    wireguard: Tunnels
    events: EventPublisher
    access: AccessWatch
    # Called with the peer and the path of each link that goes down.
    on_down: Callable[[str, str], None]
    # Each source returns the problems that it knows to make a link unusable for traffic.
    obstacle_sources: list[Callable[[LinkMonitor], Sequence[Obstacle]]] = field(default_factory=list)

    def obstacles(self, link: LinkMonitor) -> list[Obstacle]:
        return [obstacle for source in self.obstacle_sources for obstacle in source(link)]

    def on_changes(self, changes: Sequence[LinkChange], news: Sequence[LinkMonitor]) -> None:
        now = monotonic()
        for change in changes:
            if change.new is LinkState.DOWN:
                self.on_down(change.link.peer, change.link.path)
            if change.new in (LinkState.SUSPECT, LinkState.DOWN) and change.link.carries:
                self.tailscale.on_link_failing(change.link.path, now)
        for link in news:
            self.events.publish_link(link, [self.describe(other, now) for other in self.core.links.by_peer[link.peer]])

    def urgent_state(self, now: float) -> object:
        links = self.core.links.awake()
        return (
            [self.tailscale.connections.get((link.peer, link.path)) for link in links],
            [(link.peer, link.path, obstacle.code) for link in links for obstacle in self.obstacles(link)],
            [self.wireguard.transport(link.peer, link.path) for link in links],
        )

    def describe(self, link: LinkMonitor, now: float) -> Link:
        current = self.core.selector.paths.get(link.peer, "")
        described = report.describe_link(link, now, current, self.tailscale.connections, self.obstacles(link))
        if (link.peer, link.path) in self.access.refused_links:
            described = replace(described, refuses_probes=True)
        transport, relay = self.wireguard.transport(link.peer, link.path)
        return replace(described, transport=transport, relayed_by=relay) if transport else described

    def transport(self, link: LinkMonitor) -> tuple[str, str]:
        """Return how the link's tunnel reaches the peer, and the name of the relay. An unknown value is ""."""
        if (overlay := self.tailscale.connections.get((link.peer, link.path))) is not None:
            return overlay.transport or "", overlay.relayed_by
        transport, relay = self.wireguard.transport(link.peer, link.path)
        return transport or "", relay
