"""Counts the pings that test a path while the peer's agent answers no probes.

Probes need an agent at the other end, but the peer's kernel answers a ping by itself. A ping is forced through the
path's interface, and its reply follows the peer's own routes. An answered ping therefore shows that the two nodes are
connected if this node uses that path.

Access rules or a firewall may refuse all pings. Tailscale's own ping needs no rule, and then stands in for them.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

INTERVAL_S: Final = 2.0
# After a lost ping, the pings that confirm the failure follow each other more quickly.
_RETRY_S: Final = 0.75
# A path has failed after this many unanswered pings in a row, not counting the one that is on its way.
_FAILED_AFTER: Final = 3
# After this many, the peer is probably switched off, and is pinged only every `_SLOW_INTERVAL_S`.
_SLOW_AFTER, _SLOW_INTERVAL_S = 30, 10.0
# After this many answered pings, a monitored peer's agent has been stopped for five minutes, and may stay so for days.
_MONITORED_SLOW_AFTER: Final = 150
# Tailscale counts as connected after this many of its own pings in a row, as on a node without an agent.
_TUNNEL_REPLIES: Final = 4


@dataclass(slots=True)
class PingRecord:
    sent_at: float = -inf
    # The pings that were sent since the last reply.
    unanswered: int = 0
    # The number of pings that were answered. It starts again at 0 when the path counts as failed.
    replies: int = 0
    # The number of Tailscale's own pings that were answered in a row.
    tunnel_replies: int = 0

    @property
    def tunnel_answers(self) -> bool:
        return self.tunnel_replies >= _TUNNEL_REPLIES

    @property
    def has_failed(self) -> bool:
        return self.unanswered > _FAILED_AFTER

    @property
    def answered_s(self) -> float | None:
        """Return roughly for how long the path has been answering, or None if it does not answer."""
        return (self.replies - 1) * INTERVAL_S if self.replies else None

    @property
    def due(self) -> float:
        if 1 < self.unanswered <= _FAILED_AFTER:
            return self.sent_at + _RETRY_S
        is_slow = self.unanswered >= _SLOW_AFTER and not 0 < self.tunnel_replies < _TUNNEL_REPLIES
        return self.sent_at + (_SLOW_INTERVAL_S if is_slow else INTERVAL_S)

    @property
    def monitored_due(self) -> float:
        """Return `due` for a pair that cannot fail over, whose path does not depend on the pings."""
        is_slow = self.replies >= _MONITORED_SLOW_AFTER and not self.unanswered
        return self.sent_at + _SLOW_INTERVAL_S if is_slow else self.due

    def on_sent(self, now: float) -> None:
        self.sent_at, self.unanswered = now, self.unanswered + 1
        if self.has_failed:
            self.replies = 0

    def on_reply(self) -> None:
        # A duplicate must not count twice.
        self.replies += bool(self.unanswered)
        self.unanswered = 0

    def on_tunnel_result(self, answered: bool) -> None:
        self.tunnel_replies = self.tunnel_replies + 1 if answered else 0
