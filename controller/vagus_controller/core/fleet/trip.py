"""A path's round trip: what is usual, learned, and whether the present one is far above that. A few figures, whatever
the time.

A baseline belongs to one connection, and is relearned when the tunnel takes another. The exception is Tailscale's
fallback from direct to a relay: for `FALLBACK_S` the relay is measured against the direct baseline.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_controller import config
from vagus_controller.core.fleet.connection import UNKNOWN, Connection

# A round trip becomes a path's usual one: a faster one soon, a slower one only over hours, or trouble that lasts would
# soon be usual; in its first minutes any. After `_LEARN_S` it is one.
_FALL_S: Final = 30.0
_RISE_S: Final = 6 * 3600.0
_LEARN_S: Final = 120.0
# Two samples that lie further apart say nothing of the time between them.
_MOST_STEP_S: Final = 60.0
# A round trip of 2 ms that becomes 4 is nobody's trouble.
LEAST_EXCESS_S: Final = 0.03
# A relay becomes a pair's normal connection after this. Longer keeps incidents open for pairs that work; shorter may
# end them before etcd's leader changes, counted over five minutes, are traced to the relay.
FALLBACK_S: Final = 300.0


class Trip:
    """`high`: from `rtt_enter` times the usual one until below `rtt_exit` times it. `connection`: the last known.
    `lost_direct`: it is on Tailscale's relay, and was direct before. `slowed`: its recent fallback cost time."""

    __slots__ = (
        "_at",
        "_direct_s",
        "_fell_at",
        "_learned_s",
        "_usual_s",
        "connection",
        "high",
        "lost_direct",
        "slowed",
        "switched_at",
    )

    def __init__(self) -> None:
        self.connection = UNKNOWN
        self.lost_direct = self.slowed = False
        self._at = self.switched_at = -math.inf
        self._fell_at: float | None = None
        self._direct_s: float | None = None
        self._relearn()

    def _relearn(self) -> None:
        self.high = False
        self._usual_s: float | None = None
        self._learned_s = 0.0

    @property
    def usual_s(self) -> float | None:
        """None: not learned yet."""
        return self._usual_s if self._learned_s >= _LEARN_S else None

    @property
    def fell_back(self) -> bool:
        """Whether Tailscale went from direct to a relay within `FALLBACK_S`."""
        return self._fell_at is not None

    def connect(self, connection: Connection, now: float) -> None:
        """Note the present connection, before `take`."""
        before = self.connection
        if connection.transport and connection != before:
            self.connection, self.switched_at = connection, now
            was_direct = not before.tailscale_relay and (before.transport != "" or self.usual_s is not None)
            if connection.tailscale_relay and was_direct:
                self._fell_at, self._direct_s, self.lost_direct = now, self._usual_s, True
                # Without a figure to compare with, assume the worst.
                self.slowed = self._direct_s is None
            elif before.transport and not self.fell_back:
                self._relearn()
            if not connection.tailscale_relay:
                self._fell_at, self.lost_direct, self.slowed = None, False, False
        if self._fell_at is not None and now - self._fell_at >= FALLBACK_S:
            self._fell_at, self.slowed = None, False
            self._relearn()

    def take(self, rtt_s: float, at: float, settings: config.Quality) -> None:
        """It took so long, by a word of that moment; whoever reads the same word again changes nothing."""
        step, self._at = at - self._at, max(at, self._at)
        if step <= 0:
            return
        if self.fell_back and rtt_s >= (self._direct_s or 0.0) + LEAST_EXCESS_S:
            self.slowed = True
        if self._usual_s is None:
            self._usual_s = rtt_s
            return
        step = min(step, _MOST_STEP_S)
        rises = rtt_s > self._usual_s and self._learned_s >= _LEARN_S
        self._usual_s += (rtt_s - self._usual_s) * (1.0 - math.exp(-step / (_RISE_S if rises else _FALL_S)))
        self._learned_s += step
        usual, times = self.usual_s, settings.rtt_exit if self.high else settings.rtt_enter
        self.high = usual is not None and rtt_s >= max(usual * times, usual + LEAST_EXCESS_S)
