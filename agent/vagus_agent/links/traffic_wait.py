"""Times what the two agents of a pair do while traffic waits for a link. See `sleep.py` for the terms.

A cold link that is healthy answers after two round trips: one for the handshake, and one for the probe. If it does not:

  1. The end with the traffic asks the peer over the backup to open the link from its side. Both probe their witnesses.
  2. The peer's Tailscale looks for a direct way, then this end's does, and then the peer starts a handshake. Tailscale
     alone may send its handshake through a dead relay, and would look for another way only after 5 s.
  3. The link is *overdue*. If both ends offer it, they move the traffic provisionally; see `failover/provisional.py`.

None of this changes the link's state, because one lost packet can stall a handshake for 5 s.

For an awake link, traffic waits during an early burst (`early_burst.py`). Each end sends its offer over the backup
together with that burst. The link is overdue if the peer's offer arrives and its burst does not. That takes only the
one-way delay, whereas the verdict needs several round trips.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import Final

# Seconds on top of two round trips until the peer is asked. An earlier handshake of the peer would cross this end's.
_ASK_S: Final = 0.1
# Seconds from then until the link is overdue. A distant link gets less, so that it is overdue `_LATEST_S` after the
# traffic began. A new connection then usually works before TCP repeats its SYN after 1 s.
_OVERDUE_S, _LATEST_S = 0.4, 0.75
# A link on which the peer's probes arrive gets this many more seconds. Its handshake has probably just finished.
HEARD_S: Final = 1.5
# The request is repeated at these delays until the peer offers a move, because the backup can lose packets too.
_REPEATS_S: Final = (0.2, 0.4, 1.0, 2.0)
# The peer's search must have opened its router before this end's begins. This is the margin in seconds.
_SEARCH_LEAD_S: Final = 0.04
# The seconds that a search may take, and that the other end then needs to finish its own.
SEARCH_S, AFTER_SEARCH_S = 0.3, 0.08


class WaitStep(Enum):
    PROBE_WITNESSES = auto()
    NOTIFY_PEER = auto()
    NOTIFY_AGAIN = auto()
    SEARCH = auto()
    OVERDUE_IF_UNHEARD = auto()
    OVERDUE = auto()
    OVERDUE_WITHOUT_BURST = auto()


@dataclass(slots=True)
class TrafficWait:
    since: float
    # True if the traffic waits at the other end, which has asked for help.
    is_asked: bool
    # True if this node would move the traffic provisionally.
    offers_move: bool
    # The paths on which the peer has offered the same.
    offered_on: set[str] = field(default_factory=set)
    is_overdue: bool = False
    # When the traffic left the link.
    moved_at: float = inf
    # Any probe of the peer from this time on counts as its early burst.
    burst_from: float = -inf
    _steps: list[tuple[float, WaitStep]] = field(default_factory=list)

    def plan(self, rtt_s: float) -> None:
        """Schedule the steps. The end that was asked moves first, so that the other end hears of that in time."""
        patience_s = min(max(_LATEST_S - _ASK_S - 2 * rtt_s, 0.0), _OVERDUE_S)
        if self.is_asked:
            asks_at = searches_at = self.since
            overdue_at = self.since + max(patience_s - rtt_s, 0.0)
        else:
            asks_at = self.since + _ASK_S + 2 * rtt_s
            searches_at, overdue_at = asks_at + rtt_s + _SEARCH_LEAD_S, asks_at + patience_s
        steps = [(asks_at, WaitStep.PROBE_WITNESSES), (asks_at, WaitStep.NOTIFY_PEER)]
        steps += [(searches_at, WaitStep.SEARCH), (overdue_at, WaitStep.OVERDUE_IF_UNHEARD)]
        steps += [(overdue_at + HEARD_S, WaitStep.OVERDUE)]
        steps += [(asks_at + delay_s, WaitStep.NOTIFY_AGAIN) for delay_s in _REPEATS_S if self.offers_move]
        self._steps = sorted(steps, key=lambda step: step[0])

    def expect_burst(self, start: float, end: float) -> None:
        self.burst_from, self._steps = start, [(end, WaitStep.OVERDUE_WITHOUT_BURST)]

    @property
    def deadline(self) -> float:
        return self._steps[0][0] if self._steps else inf

    def pop_due(self, now: float) -> list[WaitStep]:
        due = [step for at, step in self._steps if at <= now]
        del self._steps[: len(due)]
        return list(dict.fromkeys(due))

    def cancel_steps(self) -> None:
        self._steps.clear()
