"""The actions that the agent's core requests. The daemon and the simulation each carry them out, without blocking."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from vagus_agent.links.assigned.follower import SelectorEvent
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.prober import ProbeDatagram
from vagus_agent.loop.core.wakeups import Wakeups
from vagus_protocol.messages import Desired, Observed


class AgentOutbox(Protocol):
    def tick_at(self, deadline: float) -> None:
        """Call the core's `tick` at `deadline` or earlier."""

    def poll_prober(self) -> None:
        """Send the probes that are due, because the prober's schedule has changed."""

    def send_probes(self, datagrams: Sequence[ProbeDatagram]) -> None: ...

    def send_ping(self, link: LinkMonitor, with_tailscale: bool) -> None:
        """Ping over `link`, and record a reply in `link.pings`. Tailscale's own ping ends in `on_tailscale_ping`."""

    def stop_pings(self) -> None: ...

    def search_direct_way(self, link: LinkMonitor) -> None:
        """Make Tailscale look for a direct way to the peer, if it provides `link`. Then call `on_searched`."""

    def glance_at_traffic(self) -> None:
        """Read the kernel's traffic totals, and call `on_glance`."""

    def write_routes(self) -> None:
        """Install all of `pending_routes`, and only then call `on_routes`."""

    def check_services(self, peer: str, path: str) -> None:
        """Test the peer's services after a move, and call `on_checks`."""

    def on_accepted(self, desired: Desired) -> None:
        """Apply the settings in a controller's message, which is authentic and not outdated."""

    def publish_links(self, changes: Sequence[LinkChange], news: Sequence[LinkMonitor]) -> None:
        """Publish an event for each link in `news`. The other changes are too minor for one."""

    def publish_event(self, event: SelectorEvent) -> None: ...

    def publish_observed(self, observed: Observed) -> None: ...

    def save_state(self) -> None: ...

    def wake_jobs(self, wakeups: Wakeups) -> None: ...
