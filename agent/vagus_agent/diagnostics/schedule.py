"""Decides when the running agent checks a link, and which obstacles still apply between two checks."""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.obstacle import Obstacle
from vagus_protocol.messages import LinkState

# Seconds to wait before diagnosing a dead link, so that the diagnosis does not slow down the failover.
DIAGNOSE_AFTER_S: Final = 3.0
MIN_CHECK_INTERVAL_S: Final = 30.0
MAX_CHECK_INTERVAL_S: Final = 600.0
# The maximum number of links to examine at once, since each costs a few kernel queries.
MAX_LINKS_PER_CHECK: Final = 50
# Codes of obstacles that matter only while a link is down, because they explain why no replies arrive. Such an obstacle
# is forgotten as soon as the link is no longer down.
_SILENCE_CODES: Final = frozenset(
    {"endpoint-silent", "own-endpoint-unreached", "relay-silent", "relayed-peer-silent"}
    | {"no-reachable-node", "no-relay", "peer-not-relayable", "behind-vpn"}
)
# Codes of obstacles that block every packet. A reply on the link proves that such an obstacle is gone.
_FATAL_CODES: Final = frozenset(
    {"interface-missing", "interface-down"}
    | {"tailscale-logged-out", "tailscale-not-approved", "tailscale-stopped", "tailscale-key-expired"}
)
# Obstacle codes that do not take a link down, so they still apply after the link recovers.
_PERSISTENT_CODES: Final = frozenset(
    {"shared-path", "prefix-overlap", "network-overlap", "family-missing", "conntrack-refused"}
)


class CheckSchedule:
    """Decides which links to examine for obstacles.

    A healthy link is examined every 10 minutes. A link is healthy if it has no obstacle, works now, and worked at its
    last check. All other links are examined every 30 s.

    `pop_due` returns at most `MAX_LINKS_PER_CHECK` links. The remaining links wait for the next call.
    """

    def __init__(self) -> None:
        # Maps each (peer, path) to the time of its last check and whether the link worked then.
        self._last_checked: dict[tuple[str, str], tuple[float, bool]] = {}

    def reset(self, keys: Iterable[tuple[str, str]]) -> None:
        """Make the links in `keys` due for a check at once."""
        for key in keys:
            self._last_checked.pop(key, None)

    def pop_due(
        self, links: Iterable[LinkMonitor], obstructed: Container[tuple[str, str]], now: float
    ) -> list[tuple[str, str]]:
        """Return the (peer, path) of each link that is due, and mark it as examined.

        `obstructed` contains the links that have an obstacle.
        """
        due_links = []
        for link in links:
            key = (link.peer, link.path)
            proven = link.state not in (LinkState.UNKNOWN, LinkState.DOWN)
            if not proven and now - link.since < DIAGNOSE_AFTER_S:
                continue
            previous = self._last_checked.get(key)
            if previous is not None:
                checked_at, was_proven = previous
                quiet = proven and was_proven and key not in obstructed
                # If the link has come up since its last check, check it again at once. The obstacle is probably gone,
                # and reporting an outdated obstacle would raise a false incident.
                outdated = proven and not was_proven and key in obstructed
                if not outdated and now - checked_at < (MAX_CHECK_INTERVAL_S if quiet else MIN_CHECK_INTERVAL_S):
                    continue
            self._last_checked[key] = (now, proven)
            due_links.append(key)
            if len(due_links) == MAX_LINKS_PER_CHECK:
                break
        return due_links


def still_applicable(
    obstacles: Iterable[Obstacle], state: LinkState, *, replied: bool = False, was_dead: bool = False
) -> list[Obstacle]:
    """Return the obstacles from an earlier check that still apply. `state` is the link's current state.

    `replied` is True if the link has answered since the check. `was_dead` is True if the link was down or unknown
    during the check, or has been down since.
    """
    if state is LinkState.DOWN:
        return list(obstacles)
    if replied and was_dead:
        return [obstacle for obstacle in obstacles if obstacle.code in _PERSISTENT_CODES]
    return [
        obstacle
        for obstacle in obstacles
        if obstacle.code not in _SILENCE_CODES and not (replied and obstacle.code in _FATAL_CODES)
    ]
