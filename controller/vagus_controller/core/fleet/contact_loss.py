"""Follows a time in which a fault of the network hid nodes from the controller, until everything has reconnected."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

# Once the first node is back, the others get this many seconds for their addresses, tunnels and broker connections.
# etcd gets the same time to elect a leader.
RECONNECT_S: Final = 45.0


@dataclass
class ContactLoss:
    """`since` is the earliest time at which the fault may have begun. `nodes` are those that it has hidden."""

    since: float
    nodes: set[str] = field(default_factory=set)
    # Whether the controller's own line or network is known to be the cause.
    is_own: bool = False
    # When the first of the nodes reported again, and when the controller began to judge the fleet again.
    first_back_at: float | None = None
    ended_at: float | None = None
    # Whether etcd has been seen to work since the first node came back.
    has_seen_quorum: bool = False

    def is_reconnecting(self, now: float) -> bool:
        return self.first_back_at is not None and now - self.first_back_at < RECONNECT_S

    def explains_quorum(self, state: str, now: float) -> bool:
        """Note etcd's state, and return whether it is a lost quorum that is only left over from the outage."""
        if not self.is_reconnecting(now):
            return False
        self.has_seen_quorum |= state in ("healthy", "at-risk", "churning")
        return state == "lost" and not self.has_seen_quorum
