"""The restarts of the last hours, in a form that survives a restart of the controller and a change of leader."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from vagus_protocol.messages import OrderedRestart, RestartOutcome, RestartState

# vagus restarts one node's tailscaled at most `MAX_ATTEMPTS` times in `WINDOW_S` seconds. The node has the same limit.
MAX_ATTEMPTS: Final = 2
WINDOW_S: Final = 6 * 3600.0
# The oldest attempts beyond this number are forgotten, so that the message for the next leader stays small.
MAX_KEPT: Final = 200
AUTOMATIC: Final = "vagus"
_MAX_NAME_LENGTH: Final = 100
_UNFINISHED: Final = (RestartState.ORDERED, RestartState.RESTARTED)
_NOT_RESTARTED: Final = (RestartState.REFUSED, RestartState.WITHDRAWN)


class Attempt(NamedTuple):
    """One order to restart a node's tailscaled. `since` is the monotonic time at which `state` began."""

    id: str
    node: str
    who: str
    state: RestartState
    since: float
    answer: RestartOutcome | None = None
    detail: str = ""

    @property
    def is_finished(self) -> bool:
        return self.state not in _UNFINISHED

    @property
    def counts(self) -> bool:
        """Whether the attempt counts towards the limit. An unanswered order may have been carried out."""
        return self.state not in _NOT_RESTARTED


def to_orders(attempts: Iterable[Attempt], now: float) -> tuple[OrderedRestart, ...]:
    return tuple(
        OrderedRestart(
            id=each.id,
            node=each.node,
            who=each.who[:_MAX_NAME_LENGTH],
            state=each.state,
            age_s=round(max(now - each.since, 0.0), 1),
            answer=each.answer,
        )
        for each in attempts
    )


def from_orders(orders: Iterable[OrderedRestart], now: float) -> tuple[Attempt, ...]:
    return tuple(Attempt(each.id, each.node, each.who, each.state, now - each.age_s, each.answer) for each in orders)
