"""Matches the moves that agents make by themselves with the outages that caused the moves.

When a path fails, an agent can move its traffic before the controller decides. The agent announces the move in its
`Observed` message. The agent reports the outage separately, in a link event and in its regular reports. These messages
can arrive in any order, because the agent sends `Observed` first and events can wait in a queue.

If a move followed an outage, the audit log records a "failover". If the controller accepts a move without an outage,
the log records "adopt". This module makes sure that the order of the messages does not change which of the two is
recorded.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.pair import ordered
from vagus_protocol.messages import Observed

# After an agent announces a move, the controller waits this many seconds for the agent to report the outage. Reports
# that arrive sooner may have been written before the outage, and link events may still be in a queue. If no outage is
# ever reported, this wait delays the controller's acceptance of the move.
_IN_FLIGHT_S: Final = 2.0
# An outage counts as the cause of a move if the outage was reported at most this many seconds before the move.
_CAUSE_WITHIN_S: Final = 10.0


class _AgentMove(NamedTuple):
    path: str
    announced_at: float
    # True if the agent was following this controller as its leader when the agent first announced the move.
    was_led: bool


class AgentMoves:
    def __init__(self) -> None:
        # The moves that each node listed in its newest `Observed` message, by node and then by peer.
        self._moves: dict[str, dict[str, _AgentMove]] = {}
        # The time at which either end last reported each link as down.
        self._down_at: dict[tuple[Pair, str], float] = {}

    def on_observed(self, observed: Observed, now: float, *, was_led: bool) -> None:
        """Record when the node's agent first announced each move that it made without the controller."""
        previous = self._moves.get(observed.node, {})
        self._moves[observed.node] = {
            peer: previous[peer] if peer in previous and previous[peer].path == path else _AgentMove(path, now, was_led)
            for peer, path in observed.reflex.items()
        }

    def on_link_down(self, pair: Pair, path: str, now: float) -> None:
        self._down_at[pair, path] = now

    def awaits_report(self, fleet: Fleet, node: str, peer: str, now: float) -> bool:
        """Return whether to keep waiting for the node to report an outage that would explain its move."""
        move = self._moves.get(node, {}).get(peer)
        if move is None or not move.was_led:
            return False
        state = fleet.nodes[node]
        has_reported = state.report_at is not None and state.report_at >= move.announced_at + _IN_FLIGHT_S
        return not has_reported and now - move.announced_at <= fleet.silent_after(state)

    def followed_outage(self, node: str, peer: str, old_path: str) -> bool:
        """Return whether either end reported `old_path` as down shortly before the node's move, or after the move."""
        move = self._moves.get(node, {}).get(peer)
        down_at = self._down_at.get((ordered(node, peer), old_path))
        return move is not None and down_at is not None and down_at >= move.announced_at - _CAUSE_WITHIN_S
