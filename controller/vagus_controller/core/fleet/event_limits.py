"""Limits the rate of each node's events, so that one node cannot push the others out of the history."""

from __future__ import annotations

from typing import Final, NamedTuple


class EventRate(NamedTuple):
    burst: int
    per_s: float


# A burst has room for the backlog that an agent sends after an outage. A node that fails over has up to 160 links.
MONITORED_RATE: Final = EventRate(500, 0.1)
CLUSTER_RATE: Final = EventRate(2000, 2.0)
# Seconds between two warnings about the same node.
_WARN_EVERY_S: Final = 3600.0


class EventLimits:
    """A token bucket for each node."""

    def __init__(self) -> None:
        # The tokens that each node had left, and when.
        self._buckets: dict[str, tuple[float, float]] = {}
        self._warned_at: dict[str, float] = {}

    def take(self, node: str, rate: EventRate, now: float) -> bool:
        """Count one event, and return whether it is within the limit."""
        tokens, at = self._buckets.get(node, (rate.burst, now))
        tokens = min(tokens + (now - at) * rate.per_s, rate.burst)
        self._buckets[node] = (tokens - 1 if tokens >= 1 else tokens), now
        return tokens >= 1

    def should_warn(self, node: str, now: float) -> bool:
        if node in self._warned_at and now - self._warned_at[node] < _WARN_EVERY_S:
            return False
        self._warned_at[node] = now
        return True
