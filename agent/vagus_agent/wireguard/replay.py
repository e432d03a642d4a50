"""Distinguishes a peer's new discovery pings from replayed ones, without a wall clock or a file.

Each run of an agent counts its nonces upwards from a random start. A pong cannot be replayed, because it repeats our
own nonce, so the counter in a pong is the peer's current value. A ping is fresh if its nonce continues that count.
"""

from __future__ import annotations

from enum import Enum, auto
from math import inf
from typing import Final

# No agent sends this many pings between restarts. A nonce that differs from the peer's last known nonce by more than
# this therefore comes from a different run of the peer's agent.
_RUN_LENGTH: Final = 2**40
# Pings that take different routes can overtake each other by this many seconds.
_REORDER_S: Final = 5.0
# After a peer has been silent for this many seconds, its next ping is no longer trusted to be fresh. This keeps an
# attacker from intercepting a ping and delivering it much later. Directly connected peers hear each other at least
# every 23 s (`_IDLE_S` × `_BACKOFF_FACTOR` in mesh.py).
_EXPIRY_S: Final = 60.0


class Freshness(Enum):
    FRESH = auto()
    REPLAYED = auto()
    # The ping may or may not be a replay: it is old, one of the two agents has restarted, or the peer has been silent.
    UNKNOWN = auto()


class PingWindow:
    """Tracks the nonces that one peer has used since its agent started."""

    def __init__(self) -> None:
        # All nonces up to `_floor` count as used. Used nonces above it are stored with their arrival time.
        self._floor: int | None = None
        self._recent: dict[int, float] = {}
        self._heard_at = -inf

    def classify(self, nonce: int, now: float) -> Freshness:
        if self._floor is None or abs(nonce - self._floor) > _RUN_LENGTH:
            return Freshness.UNKNOWN
        overtaken = (used for used, arrived_at in self._recent.items() if now - arrived_at > _REORDER_S)
        if nonce in self._recent or nonce <= max(overtaken, default=self._floor):
            return Freshness.REPLAYED
        return Freshness.FRESH if now - self._heard_at <= _EXPIRY_S else Freshness.UNKNOWN

    def record(self, nonce: int, now: float) -> None:
        """Record a nonce that the peer is known to have used just now."""
        if self._floor is None or self.classify(nonce, now) is Freshness.UNKNOWN:
            self._floor, self._recent = nonce, {}
        else:
            self._recent[nonce] = now
        self._floor = max(
            [self._floor, *(used for used, arrived_at in self._recent.items() if now - arrived_at > _REORDER_S)]
        )
        self._recent = {used: arrived_at for used, arrived_at in self._recent.items() if used > self._floor}
        self._heard_at = now
