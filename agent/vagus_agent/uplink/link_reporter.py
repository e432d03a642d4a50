"""Describes links for reports and for the `doctor` command, and publishes their state changes as events."""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from time import monotonic

from msgspec.structs import replace

from vagus_agent.failover.selector import PathSelector
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.links.table import LinkTable
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.uplink import report
from vagus_agent.uplink.events import EventPublisher
from vagus_agent.wireguard.service import WireGuardService
from vagus_protocol.messages import Link, LinkState


class LinkReporter:
    """Combines a link's probe results with data from the path selector, Tailscale and WireGuard.

    `obstacles(link)` returns the known problems that make the link unusable for traffic. `on_down` is called with the
    peer and the path of each link that goes down. `on_changes` first publishes its events, and then calls
    `on_published` with the current time. `refused()` returns the (peer, path) of each link on which this node's access
    rules refuse the peer's probes.
    """

    def __init__(
        self,
        *,
        links: LinkTable,
        selector: PathSelector,
        tailscale: TailscaleWatch,
        wireguard: WireGuardService,
        events: EventPublisher,
        obstacles: Callable[[LinkMonitor], Sequence[Obstacle]],
        refused: Callable[[], Container[tuple[str, str]]],
        on_down: Callable[[str, str], None],
        on_published: Callable[[float], None],
    ) -> None:
        self._links = links
        self._selector = selector
        self._tailscale = tailscale
        self._wireguard = wireguard
        self._events = events
        self._obstacles = obstacles
        self._refused = refused
        self._on_down = on_down
        self._on_published = on_published
        self._filter = report.LinkEventFilter()

    def on_changes(self, changes: Sequence[LinkChange]) -> None:
        now = monotonic()
        for change in changes:
            if change.new is LinkState.DOWN:
                self._on_down(change.link.peer, change.link.path)
            if change.new in (LinkState.SUSPECT, LinkState.DOWN) and change.link.carries:
                self._tailscale.on_link_failing(change.link.path, now)
        for link in dict.fromkeys(change.link for change in changes):
            siblings = self._links.by_peer[link.peer]
            if self._filter.should_publish(link, siblings):
                self._events.publish_link(link, [self.describe(sibling, now) for sibling in siblings])
        self._on_published(now)

    def mark_reported(self) -> None:
        """Record that a report has published the current state of all links."""
        self._filter.mark_published(self._links.all)

    def context(self) -> object:
        """Return a snapshot of the data that `describe` adds to the probe results, to compare with a later one."""
        links = self._links.all
        return (
            dict(self._selector.paths),
            dict(self._tailscale.connections),
            [(link.peer, link.path, obstacle.code) for link in links for obstacle in self._obstacles(link)],
            [self._wireguard.transport(link.peer, link.path) for link in links],
        )

    def describe(self, link: LinkMonitor, now: float) -> Link:
        current = self._selector.paths.get(link.peer, "")
        described = report.describe_link(link, now, current, self._tailscale.connections, self._obstacles(link))
        if (link.peer, link.path) in self._refused():
            described = replace(described, refuses_probes=True)
        transport, relay = self._wireguard.transport(link.peer, link.path)
        return replace(described, transport=transport, relayed_by=relay) if transport else described

    def transport(self, link: LinkMonitor) -> tuple[str, str]:
        """Return how the link's tunnel reaches the peer, and the name of the relay. An unknown value is ""."""
        if (overlay := self._tailscale.connections.get((link.peer, link.path))) is not None:
            return overlay.transport or "", overlay.relayed_by
        transport, relay = self._wireguard.transport(link.peer, link.path)
        return transport or "", relay
