"""Learns a link's usual round-trip time (its baseline), and detects when the link is far slower than usual.

The baseline is a moving average, so no samples are stored.

A tunnel can connect two nodes over the LAN, directly or through a relay. When the tunnel switches to another
connection, the baseline is learned again from the start. There is one exception. When Tailscale falls back from a
direct connection to a relay, the old baseline is kept for `FALLBACK_S` seconds. During that time, the relay is compared
with the direct connection.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from vagus_controller import config
from vagus_controller.core.fleet.connection import UNKNOWN, TunnelConnection, current_connection
from vagus_controller.core.fleet.node import LinkSeen

# Time constants of the moving average that gives the baseline (the usual round-trip time). The baseline falls quickly.
# It rises only over hours, so that a lasting problem is not soon taken as normal. During the first `_LEARN_S` seconds,
# the baseline moves quickly in both directions, and is not used yet.
_FALL_S: Final = 30.0
_RISE_S: Final = 6 * 3600.0
_LEARN_S: Final = 120.0
# If two samples are more than this many seconds apart, the round-trip time between them counts as unknown.
_MAX_STEP_S: Final = 60.0
# The round-trip time counts as high only if it exceeds the baseline by at least this many seconds. A doubling from 2 ms
# to 4 ms harms nobody.
MIN_EXCESS_S: Final = 0.03
# This many seconds after Tailscale falls back to a relay, the relay counts as the pair's normal connection. A higher
# value would keep incidents open for pairs that work. The value matches the five minutes over which etcd's leader
# changes are counted. With a lower value, the relay's incident could close before the relay is recognised as the cause
# of those changes.
FALLBACK_S: Final = 300.0
# A link *flips* if it falls back to a slower relay again within this many seconds. The relay must then last this long
# before it counts as normal.
FLIPPING_S: Final = 3 * 3600.0
# Tailscale uses its relay for some seconds whenever a router reconnects. A shorter fallback is no sign of flipping.
_BRIEF_FALLBACK_S: Final = 60.0
# A new link starts on Tailscale's relay, and its two ends learn of the direct connection at different times. For this
# many seconds, one end's report does not show that the link has been direct.
_NEW_LINK_S: Final = 15.0


@dataclass(slots=True, eq=False)
class RttBaseline:
    """The usual round-trip time of one link, and whether the link is now far slower than usual.

    - `high` becomes true when the round-trip time reaches the baseline multiplied by the setting `rtt_enter`. It
      becomes false again below the baseline multiplied by `rtt_exit`.
    - `connection` is the last known connection.
    - `lost_direct` is true if the link was direct and now uses Tailscale's relay.
    - `flips` is true during a fallback that soon follows an earlier one.
    - `slowed` is true if a recent fallback to the relay has raised the round-trip time.
    - `has_adapted` is true if `high` last ended because the baseline rose, and not because the round-trip time fell.
    """

    connection: TunnelConnection = UNKNOWN
    lost_direct: bool = False
    slowed: bool = False
    flips: bool = False
    high: bool = False
    has_adapted: bool = False
    switched_at: float = -math.inf
    _at: float = -math.inf
    _slowed_at: float = -math.inf
    _established_at: float = math.inf
    _fallback_at: float | None = None
    _direct_s: float | None = None
    # The baseline at the time when `high` became true.
    _before_s: float | None = None
    _usual_s: float | None = None
    _learned_s: float = 0.0

    def _relearn(self) -> None:
        self.high = self.has_adapted = False
        self._before_s = self._usual_s = None
        self._learned_s = 0.0

    @property
    def usual_s(self) -> float | None:
        """The baseline round-trip time in seconds, or None while it is still being learned."""
        return self._usual_s if self._learned_s >= _LEARN_S else None

    @property
    def fell_back(self) -> bool:
        """Whether Tailscale fell back from a direct connection to a relay, which does not count as normal yet."""
        return self._fallback_at is not None

    @property
    def fell_back_until(self) -> float:
        """When the relay will count as the normal connection; infinite unless `fell_back` is true."""
        return math.inf if self._fallback_at is None else self._fallback_at + (FLIPPING_S if self.flips else FALLBACK_S)

    def set_connection(self, ends: Sequence[LinkSeen | None], now: float) -> None:
        """Record how the link is connected now: over the LAN, directly or by relay. Call this before `add_sample`."""
        previous, connection = self.connection, current_connection(ends)
        if connection.transport and connection != previous:
            self.connection, self.switched_at = connection, now
            is_established = now >= self._established_at or self.usual_s is not None
            was_direct = is_established and not previous.tailscale_relay
            if connection.tailscale_relay and was_direct:
                self._fallback_at, self._direct_s, self.lost_direct = now, self._usual_s, True
                # If the direct connection's round-trip time is unknown, assume that the relay is slower.
                self.slowed, self.flips = self._direct_s is None, now - self._slowed_at < FLIPPING_S
            elif previous.transport and not self.fell_back:
                self._relearn()
            if not connection.tailscale_relay:
                self._end_fallback(now)
                self.lost_direct = False
        if connection.transport and now < self._established_at:
            both_report = all(current_connection([end]).transport for end in ends)
            self._established_at = now if both_report else min(self._established_at, now + _NEW_LINK_S)
        if now >= self.fell_back_until:
            self._end_fallback(now)
            self._relearn()

    def _end_fallback(self, now: float) -> None:
        if self._fallback_at is not None and self.slowed and now - self._fallback_at >= _BRIEF_FALLBACK_S:
            self._slowed_at = now
        self._fallback_at, self.slowed, self.flips = None, False, False

    def add_sample(self, rtt_s: float, at: float, settings: config.QualityConfig) -> None:
        """Add a round-trip sample measured at time `at`. A sample that is not newer than the last one is ignored."""
        step, self._at = at - self._at, max(at, self._at)
        if step <= 0:
            return
        if self.fell_back and rtt_s >= (self._direct_s or 0.0) + MIN_EXCESS_S:
            self.slowed = True
        if self._usual_s is None:
            self._usual_s = rtt_s
            return
        step = min(step, _MAX_STEP_S)
        rises = rtt_s > self._usual_s and self._learned_s >= _LEARN_S
        self._usual_s += (rtt_s - self._usual_s) * (1.0 - math.exp(-step / (_RISE_S if rises else _FALL_S)))
        self._learned_s += step
        usual, factor = self.usual_s, settings.rtt_exit if self.high else settings.rtt_enter
        was_high, self.high = self.high, _exceeds(rtt_s, usual, factor)
        if self.high and not was_high:
            self._before_s, self.has_adapted = usual, False
        elif was_high and not self.high:
            self.has_adapted = _exceeds(rtt_s, self._before_s, factor)


def _exceeds(rtt_s: float, usual_s: float | None, factor: float) -> bool:
    return usual_s is not None and rtt_s >= max(usual_s * factor, usual_s + MIN_EXCESS_S)
