"""A link's figures, and whether another link's are better.

That is one figure, `reach_s`: the time within which 99 of 100 small messages are across and answered, each lost one
sent again as TCP does. It must be better by a margin, and beyond what chance makes of the lost probes of a minute.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from vagus_controller.core.fleet.connection import RELAYED
from vagus_controller.core.fleet.trip import LEAST_EXCESS_S
from vagus_protocol.messages import Link

# Linux sends again after the round trip and four deviations (RFC 6298), and after 0.2 s at the least.
_LEAST_RTO_S: Final = 0.2
_DEVIATIONS: Final = 4.0
_UNANSWERED: Final = 0.01
# Standard deviations within which a share of lost probes is chance: many paths are compared, for years.
_CHANCE: Final = 3.0


class Reading(NamedTuple):
    """What both ends measure of a path, the worse of the two; `baseline_s` None: not learned yet. `probes`: the number
    that the loss of 60 s was counted on, at least."""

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
        if loss <= _UNANSWERED:
            return worst
        if loss >= 1.0:
            return math.inf
        # Sent n times, one in a hundred is still unanswered; each time waits twice as long as the one before.
        sent = math.log(_UNANSWERED) / math.log(loss)
        return worst + max(worst, _LEAST_RTO_S) * (math.exp2(min(sent - 1.0, 30.0)) - 1.0)

    def better_than(self, other: Reading, margin: float) -> bool:
        """Whether it reaches sooner by the share `margin`. A difference in loss that chance explains is none."""
        mine, theirs = self.loss_60s, other.loss_60s
        mean = (mine * self.probes + theirs * other.probes) / (self.probes + other.probes)
        deviation = math.sqrt(mean * (1 - mean) * (1 / self.probes + 1 / other.probes))
        if abs(mine - theirs) < _CHANCE * deviation:
            mine = theirs = mean
        here, there = other._reach(theirs), self._reach(mine)
        return there <= here * (1.0 - margin) and here - there >= LEAST_EXCESS_S


def read(links: list[Link], probes: int) -> Reading | None:
    """The worse of what the ends say; None when neither has measured a round trip."""
    trips = [link.rtt_s for link in links if link.rtt_s is not None]
    if not trips:
        return None
    return Reading(
        rtt_s=max(trips),
        jitter_s=max(link.jitter_s or 0.0 for link in links),
        loss_10s=max(link.loss_10s or 0.0 for link in links),
        loss_60s=max(link.loss_60s or 0.0 for link in links),
        relayed=any(link.relay in RELAYED for link in links),
        probes=max(probes, 1),
    )
