"""Groups the prober's links by peer, and finds the link that carries each peer's traffic."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from vagus_agent.config import Config
from vagus_agent.links import pace
from vagus_agent.links.link import LinkMonitor
from vagus_protocol.usability import ALIVE


class LinkTable:
    """Looks up links by peer.

    `links` is the prober's own list, not a copy. `current_paths()` maps each peer to the path that the kernel uses for
    it.
    """

    def __init__(
        self, config: Config, links: Sequence[LinkMonitor], current_paths: Callable[[], Mapping[str, str]]
    ) -> None:
        self.all = links
        # Each peer's links, in order of preference. Update this dict in place, because other components hold a
        # reference to it.
        self.by_peer: dict[str, list[LinkMonitor]] = {}
        self._current_paths = current_paths
        self.reconfigure(config)

    def reconfigure(self, config: Config) -> None:
        """Group the links again. Call this after reconfiguring the prober."""
        # The peers with which this node cannot fail over.
        self.monitored = frozenset(peer.name for peer in config.peers if not pace.can_fail_over(config, peer))
        self.by_peer.clear()
        for peer in config.peers:
            self.by_peer[peer.name] = [link for link in self.all if link.peer == peer.name]

    def carriers(self) -> dict[str, str]:
        """Map each peer to the path that carries its traffic, or to the primary path if that is not known yet."""
        paths = self._current_paths()
        return {peer: paths.get(peer, links[0].path) for peer, links in self.by_peer.items() if links}

    def awake(self) -> list[LinkMonitor]:
        """Return the links of the pairs that do not sleep."""
        return [link for links in self.by_peer.values() if links and not links[0].sleep.asleep for link in links]

    def is_resting(self, peer: str, now: float) -> bool:
        """Return whether the pair sleeps, and routine tests must wait for its next check."""
        return any(link.sleep.is_resting(now) for link in self.by_peer.get(peer, ()))

    def without_status(self, now: float) -> set[str]:
        """Return the peers whose connection Tailscale's status does not show, because the pair sleeps or wakes up."""
        return {link.peer for link in self.all if link.sleep.hides_status(now)}

    def message_path(self, peer: str) -> str:
        """Return the path for a message to the peer's agent. A sleeping pair uses its backup, and so stays asleep."""
        links = self.by_peer.get(peer, [])
        standbys = (link.path for link in links[1:] if links[0].sleep.has_slept and link.state in ALIVE)
        return next(standbys, "") or self.carriers().get(peer, "")

    def reachable_peers(self) -> set[str]:
        """Return the peers whose current path works."""
        carriers = self.carriers()
        return {link.peer for link in self.all if link.state in ALIVE and link.path == carriers[link.peer]}
