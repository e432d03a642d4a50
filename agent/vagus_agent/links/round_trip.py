"""Estimates a link's round trip time, and derives from it how long to wait for replies."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

from vagus_agent.config import ProbeConfig

# Constants from RFC 6298 (TCP's retransmission timer). `_ALPHA` smooths the round trip time, and `_BETA` smooths its
# variation. The timeout is the round trip time plus `_K` times the variation. `INITIAL_TIMEOUT_S` applies before the
# first measurement.
_ALPHA: Final = 1 / 8
_BETA: Final = 1 / 4
_K: Final = 4
INITIAL_TIMEOUT_S: Final = 1.0
# The weight of a higher sample in `RoundTrip.floor`.
_FLOOR_ALPHA: Final = 1 / 32
# Seconds before a link that has never answered may be declared down. If both ends of a WireGuard tunnel start a
# handshake at once, both may fail, and they retry after 5 s (REKEY_TIMEOUT) plus up to a third of a second.
FIRST_WAIT_S: Final = 5.5
# A burst waits at most this many seconds longer than the usual round trip, not counting jitter and lag. Queues and
# retransmissions add about the same delay to every path, so a very long path needs no more than this.
MAX_RISE_S: Final = 0.3


@dataclass(slots=True)
class RoundTrip:
    settings: ProbeConfig
    smoothed: float | None = None
    variation: float = 0.0
    # The round trip without queues. It follows a lower sample at once, and a higher one slowly.
    floor: float = inf
    # How many seconds this node and the peer are running late. The delay is in the agent's event loop or, on a machine
    # that is short of CPU, in the tunnel daemon.
    own_lag: float = 0.0
    peer_lag: float = 0.0
    # How the tunnel reaches the peer (for example over the LAN or through a relay), and the name of the relay.
    _transport: tuple[str, str] = ("", "")
    # When the transport changed. The first reply to a later probe replaces the estimate.
    relearn_from: float = inf

    def record(self, rtt: float, sent: float) -> None:
        if self.smoothed is None or rtt < self.smoothed / 2:
            # Start a new estimate, as RFC 6298 does for the first sample. Do the same when the round trip time drops
            # sharply, because the old estimate may have included a wait for a handshake.
            self.smoothed, self.variation = rtt, rtt / 2
        elif sent >= self.relearn_from:
            self.smoothed, self.variation = rtt, min(self.variation, rtt / 2)
        else:
            self.variation += _BETA * (abs(self.smoothed - rtt) - self.variation)
            self.smoothed += _ALPHA * (rtt - self.smoothed)
        if sent >= self.relearn_from:
            self.relearn_from = self.floor = inf
        self.floor = min(rtt, (1 - _FLOOR_ALPHA) * self.floor + _FLOOR_ALPHA * rtt)

    def relearn(self, now: float) -> None:
        """Let the reply to the first probe from `now` on replace the estimate."""
        self.relearn_from = now

    def set_transport(self, transport: tuple[str, str], now: float) -> bool:
        if not transport[0] or transport == self._transport:
            return False
        self._transport, self.relearn_from = transport, now
        return True

    @property
    def timeout(self) -> float:
        """Return the seconds after which a probe counts as missed (RFC 6298)."""
        if self.smoothed is None:
            return INITIAL_TIMEOUT_S
        return min(self.smoothed + max(_K * self.variation, self.settings.timeout_floor_s), self.settings.timeout_cap_s)

    @property
    def confirm_wait(self) -> float:
        """Return the seconds to wait for a reply to the first of the quick probes that confirm a failure.

        The wait is about 2.5 round trips, and less on a very long path. One routine probe has already timed out by
        then. A sudden rise in the round trip time therefore does not look like an outage.
        """
        if self.smoothed is None:
            return FIRST_WAIT_S
        settings = self.settings
        wait_s = min(2.5 * self.smoothed, self.smoothed + MAX_RISE_S) + _K * self.variation
        return min(max(wait_s, settings.confirm_floor_s), settings.timeout_cap_s)

    @property
    def last_wait(self) -> float:
        """Return the seconds to wait for a reply after the last of the quick probes that confirm a failure.

        The usual timeout is enough, because the earlier probes have already had more time.
        """
        return min(max(self.timeout, self.settings.confirm_floor_s), self.settings.timeout_cap_s)

    @property
    def lag_allowance(self) -> float:
        """Return the extra seconds to wait before declaring the link down, because a busy machine may delay the
        replies.

        The extra time is the current lag of this node or of the peer, whichever is greater. It is added only once.
        Otherwise an event loop that is always late could postpone the decision forever.
        """
        return 0.0 if self.smoothed is None else max(self.own_lag, self.peer_lag)
