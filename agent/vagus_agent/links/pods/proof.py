"""Schedules pings to a peer's pod subnet, and derives the subnet's state from the replies."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final, Literal

# Seconds between pings. A long interval is enough, because the link probes already detect a dead path. The pings only
# find a broken pod network on a working path, and a failover would not repair such a fault.
PING_INTERVAL_S: Final = 30.0
_RETRY_S, _DOWN_RETRY_S = 1.0, 5.0
# A subnet counts as down after more than this number of unanswered pings in a row. Pings are retried once per second.
# The limit is high enough that a failover or a restart of flannel does not mark the subnet as down.
_MAX_MISSES: Final = 8


@dataclass(slots=True)
class PingState:
    # Whether the kernel routes the ping through the interface that pod traffic should use.
    routed: bool = True
    # The path that the peer's traffic used when the last ping was sent.
    path: str = ""
    sent_at: float = -inf
    replied_at: float | None = None
    unanswered: int = 0

    def is_due(self, path: str, now: float, *, is_resting: bool = False) -> bool:
        """A subnet that works is not pinged while its pair sleeps."""
        if is_resting and path == self.path and not self.unanswered:
            return False
        if not self.routed or 0 < self.unanswered <= _MAX_MISSES:
            wait_s = _RETRY_S
        else:
            wait_s = _DOWN_RETRY_S if self.state == "down" else PING_INTERVAL_S
        return path != self.path or now - self.sent_at >= wait_s

    def record_attempt(self, path: str, now: float, *, routed: bool) -> None:
        self.routed, self.path, self.sent_at = routed, path, now
        self.unanswered += 1

    def record_reply(self, now: float) -> None:
        self.replied_at, self.unanswered = now, 0

    @property
    def state(self) -> Literal["up", "down", "no-route", "unknown"]:
        if self.unanswered > _MAX_MISSES and not self.routed:
            return "no-route"
        if self.replied_at is None:
            return "unknown"
        return "down" if self.unanswered > _MAX_MISSES else "up"
