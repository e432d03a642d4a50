"""Holds a link's quality measurements, and decides which of two links is better.

Links are compared by one number, `reach_s`. This is the time within which 99 of 100 small messages are answered,
assuming that lost messages are resent as in TCP.

A link counts as better only if its `reach_s` is lower by a margin. Loss is measured from only one minute of probes, so
a small difference in loss can be chance. Such a difference is ignored.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from vagus_controller.core.fleet.connection import RELAYED
from vagus_controller.core.fleet.rtt_baseline import MIN_EXCESS_S
from vagus_protocol.messages import Link

# Linux resends a lost TCP segment after the round-trip time plus four times its variation (RFC 6298), but no sooner
# than after 0.2 s.
_MIN_RTO_S: Final = 0.2
_DEVIATIONS: Final = 4.0
_UNANSWERED_SHARE: Final = 0.01
# A difference in loss of fewer than this many standard deviations counts as chance. The value is high because many
# paths are compared continuously for years. With a lower value, rare coincidences would cause moves.
_CHANCE_DEVIATIONS: Final = 3.0


class Reading(NamedTuple):
    """A link's measurements. Each field holds the worse of the values that the two ends measured.

    `baseline_s` is the usual round-trip time, or None until it has been learned. `loss_60s` was computed from at least
    `probes` probes.
    """

    rtt_s: float
    jitter_s: float
    loss_10s: float
    loss_60s: float
    relayed: bool
    probes: int = 300
    baseline_s: float | None = None

    @property
    def reach_s(self) -> float:
        return self._reach(self.loss_60s)

    def _reach(self, loss: float) -> float:
        worst = self.rtt_s + _DEVIATIONS * self.jitter_s
        if loss <= _UNANSWERED_SHARE:
            return worst
        if loss >= 1.0:
            return math.inf
        # `sent` is how many times a message must be sent until only 1 % of messages are still unanswered. The wait
        # doubles with each retransmission.
        sent = math.log(_UNANSWERED_SHARE) / math.log(loss)
        return worst + max(worst, _MIN_RTO_S) * (math.exp2(min(sent - 1.0, 30.0)) - 1.0)

    def better_than(self, other: Reading, margin: float) -> bool:
        """Return whether this link's `reach_s` is lower than `other`'s by the fraction `margin`.

        A difference in loss that chance can explain is ignored.
        """
        own_loss, other_loss = self.loss_60s, other.loss_60s
        mean = (own_loss * self.probes + other_loss * other.probes) / (self.probes + other.probes)
        deviation = math.sqrt(mean * (1 - mean) * (1 / self.probes + 1 / other.probes))
        if abs(own_loss - other_loss) < _CHANCE_DEVIATIONS * deviation:
            own_loss = other_loss = mean
        other_reach_s, own_reach_s = other._reach(other_loss), self._reach(own_loss)
        return own_reach_s <= other_reach_s * (1.0 - margin) and other_reach_s - own_reach_s >= MIN_EXCESS_S


def combine_readings(links: list[Link], probes: int) -> Reading | None:
    """Combine both ends' measurements, taking the worse values. Return None if neither has a round-trip time."""
    rtt_s: float | None = None
    jitter_s = loss_10s = loss_60s = 0.0
    relayed = False
    # This runs for every link of every report, and one loop is much faster than a `max` for each field.
    for link in links:
        if link.rtt_s is not None and (rtt_s is None or link.rtt_s > rtt_s):
            rtt_s = link.rtt_s
        if link.jitter_s and link.jitter_s > jitter_s:
            jitter_s = link.jitter_s
        if link.loss_10s and link.loss_10s > loss_10s:
            loss_10s = link.loss_10s
        if link.loss_60s and link.loss_60s > loss_60s:
            loss_60s = link.loss_60s
        relayed = relayed or link.relay in RELAYED
    return None if rtt_s is None else Reading(rtt_s, jitter_s, loss_10s, loss_60s, relayed, max(probes, 1))
