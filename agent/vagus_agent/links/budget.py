"""Limits the probes and discovery pings of one node, so that they cannot overload a network that is in trouble.

The budget always covers the *scheduled* packets: those that the configured intervals ask for. Every other packet takes
a token from one bucket. As the bucket empties, the less important purposes have to wait, which keeps the last tokens
for the failover of pairs with traffic. Replies are free, because the peer has paid for the request.

Spending a full bucket at once would still overflow a narrow line. So while late echoes from several peers show that
packets are queuing, only urgent packets may be sent faster than the tokens are earned.
"""

from __future__ import annotations

from enum import IntEnum
from math import inf
from typing import Final

# The size of the bucket. It pays for an outage of the whole overlay and for the recovery, with 17 peers.
DEPTH: Final = 600
# All nodes together earn `_FLEET_PER_S` tokens a second, because they may share one line. Each node's share stays
# between the other two values.
_FLEET_PER_S, _MIN_PER_S, _MAX_PER_S = 108.0, 6.0, 36.0
# Postponed packets ask again one after another, but after this many seconds at the latest.
_MAX_WAIT_S: Final = 3.0
# Measuring a link's loss slows down as the bucket empties. Each entry is (tokens left, factor for the interval).
_SLOWDOWNS: Final = ((400, 1.0), (330, 2.0), (250, 4.0))
# Many lines lose a few packets all day. A node may spend this many probes at once on measuring such slight loss, and
# then this many a second. A new measurement starts only if `_SLIGHT_START` probes are available.
_SLIGHT_DEPTH, _SLIGHT_PER_S, _SLIGHT_START = 100, 0.25, 16
# The line counts as congested for this many seconds after late echoes from this many peers.
_CONGESTED_S, _CONGESTED_PEERS = 2.0, 3


class Priority(IntEnum):
    """The importance of a packet. The value is the number of tokens that it must leave in the bucket."""

    # Confirms the failure of a link that carries traffic.
    URGENT = 0
    # Tests a link of a pair whose traffic shows no sign of a failure. It leaves enough tokens for a whole outage.
    HIGH = 110
    # Confirms any other failure or a recovery.
    NORMAL = 150
    # Refines a measurement, or searches for an idle peer that has stopped answering.
    LOW = 300


class TokenBucket:
    """Starts full, and gains `per_s` tokens a second up to `depth`."""

    __slots__ = ("_at", "_depth", "_level", "per_s")

    def __init__(self, depth: float, per_s: float) -> None:
        self.per_s = per_s
        self._depth = self._level = depth
        self._at = -inf

    def level(self, now: float) -> float:
        return min(self._level + self.per_s * max(now - self._at, 0.0), self._depth)

    def add(self, tokens: float, now: float) -> None:
        self._level, self._at = self.level(now) + tokens, max(now, self._at)


def tokens_per_s(peers: int) -> float:
    return min(max(_FLEET_PER_S / (peers + 1), _MIN_PER_S), _MAX_PER_S)


class ProbeBudget:
    def __init__(self, peers: int = 0) -> None:
        self._tokens = TokenBucket(DEPTH, tokens_per_s(peers))
        self._slight = TokenBucket(_SLIGHT_DEPTH, _SLIGHT_PER_S)
        self._last_turn = dict.fromkeys(Priority, -inf)
        self._spent_at = self._congested_until = -inf
        # Maps each peer with a recent late echo to the time of that echo.
        self._late: dict[str, float] = {}

    def resize(self, peers: int) -> None:
        self._tokens.per_s = tokens_per_s(peers)

    def on_late_echo(self, peer: str, now: float) -> None:
        self._late = {name: at for name, at in self._late.items() if now - at < _CONGESTED_S} | {peer: now}
        if len(self._late) >= _CONGESTED_PEERS:
            self._congested_until = now + _CONGESTED_S

    def is_congested(self, now: float) -> bool:
        return now < self._congested_until

    def is_tight(self, now: float) -> bool:
        return self.is_congested(now) or self._tokens.level(now) < Priority.LOW

    def allows(self, priority: Priority, now: float) -> bool:
        too_soon = self.is_congested(now) and now < self._spent_at + 1 / self._tokens.per_s
        if too_soon and priority is not Priority.URGENT:
            return False
        return self._tokens.level(now) >= priority + 1

    def spend(self, now: float, packets: int = 1, *, on_slight_loss: bool = False) -> None:
        """Pay for packets. Those that must follow an allowed packet are paid without asking, and can leave a debt."""
        self._tokens.add(-packets, now)
        if packets:
            self._spent_at = now
        if on_slight_loss:
            self._slight.add(-packets, now)

    def earn(self, now: float) -> None:
        self._tokens.add(1, now)

    def next_turn(self, priority: Priority, now: float) -> float:
        """Return when a packet that was not allowed should ask again."""
        turn = min(max(self._last_turn[priority], now) + 1 / self._tokens.per_s, now + _MAX_WAIT_S)
        self._last_turn[priority] = turn
        return turn

    def slowdown(self, now: float, *, slight: bool, running: bool) -> float:
        """Return the factor for the interval of probes that measure loss, or `inf` if none can be afforded."""
        if slight and self._slight.level(now) < (1 if running else _SLIGHT_START):
            return inf
        level = self._tokens.level(now)
        return next((factor for tokens, factor in _SLOWDOWNS if level >= tokens), inf)
