"""Distinguishes a peer's new discovery pings from replayed pings, without a wall clock or a file.

Every ping carries a number, the nonce. When an agent starts, it sets a counter to a random value, and then takes its
nonces from that counter in rising order. A ping is *fresh* if its nonce is an unused number that follows the peer's
earlier nonces.

We learn the peer's current counter from a pong (the reply to one of our pings). A pong cannot be replayed, because it
must repeat the nonce of our ping.
"""

from __future__ import annotations

from enum import Enum, auto
from math import inf
from typing import Final

# No agent sends this many pings between two restarts. If a nonce differs from the peer's last known nonce by more than
# this number, the nonce comes from a different run of the peer's agent.
_RUN_LENGTH: Final = 2**40
# Pings that take different routes can arrive out of order. A ping that is at most this many seconds behind a newer one
# does not count as a replay.
_REORDER_S: Final = 5.0
# After a peer has been silent for this many seconds, we no longer trust that its next ping is fresh. An attacker could
# have intercepted the ping and delivered it much later. Directly connected peers hear from each other at least every 23
# s (`_IDLE_S` × `_BACKOFF_FACTOR` in mesh.py).
_EXPIRY_S: Final = 60.0


class Freshness(Enum):
    FRESH = auto()
    REPLAYED = auto()
    # We cannot decide whether the ping is a replay. The ping may come from an earlier run of the peer's agent, one of
    # the two agents may have restarted, or the peer was silent for too long.
    UNKNOWN = auto()


class PingWindow:
    """Detects replayed pings from one peer. It tracks the nonces (ping numbers) that the peer has already used."""

    def __init__(self) -> None:
        # All nonces up to `_floor` count as used. `_recent` maps each used nonce above `_floor` to its arrival time.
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
        """Mark a nonce as used, so that a later ping with this nonce counts as a replay.

        The caller must be sure that the peer has just used the nonce.
        """
        if self._floor is None or self.classify(nonce, now) is Freshness.UNKNOWN:
            self._floor, self._recent = nonce, {}
        else:
            self._recent[nonce] = now
        self._floor = max(
            [self._floor, *(used for used, arrived_at in self._recent.items() if now - arrived_at > _REORDER_S)]
        )
        self._recent = {used: arrived_at for used, arrived_at in self._recent.items() if used > self._floor}
        self._heard_at = now
