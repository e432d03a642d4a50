"""Pauses, which stop automatic moves for the fleet, a site or a node. Each has a reason, an author and an expiry."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal, get_args

import msgspec

from vagus_controller.core.failover import pauses_text as text
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.models.names import same_name
from vagus_controller.models.records import LONGEST_PAUSE_S, SHORTEST_PAUSE_S, PauseView, Refused
from vagus_protocol.messages import PauseOrder

Scope = Literal["fleet", "site", "node"]
_MOST: Final = 200
# Maximum length of a reason or author name when it is saved or sent to other controllers.
_LONGEST_TEXT: Final = 1000


class Pause(msgspec.Struct, frozen=True):
    """An active pause.

    `until` is a monotonic time. It is saved and sent to other controllers as the seconds remaining, because wall clocks
    can jump.
    """

    id: int
    scope: Scope
    target: str
    reason: str
    who: str
    until: float

    def on(self, fleet: Fleet, node: str) -> bool:
        """Return whether this pause covers `node`."""
        if self.scope == "site":
            state = fleet.nodes.get(node)
            return state is not None and same_name(state.site, self.target)
        return self.scope == "fleet" or self.target == node

    def is_in(self, order: PauseOrder) -> bool:
        """Return whether `order` has the same scope, target and author as this pause."""
        return (self.scope, self.target, self.who) == (order.scope, order.target, order.who)

    def view(self, now: float) -> PauseView:
        return PauseView(
            id=self.id,
            scope=self.scope,
            target=self.target,
            reason=self.reason,
            who=self.who,
            expires_s=max(self.until - now, 0.0),
        )


class Pauses:
    def __init__(self) -> None:
        self.standing: list[Pause] = []
        self._last_id = 0

    def add(self, fleet: Fleet, scope: str, target: str, reason: str, who: str, for_s: float, now: float) -> Pause:
        """Add a pause and return it.

        Raise `KeyError` for an unknown node or site, and `Refused` for an invalid or redundant request.
        """
        if scope not in get_args(Scope) or (scope == "fleet") == bool(target):
            raise Refused(text.bad_scope(scope, target))
        if scope == "node" and target not in fleet.nodes:
            raise KeyError(target)
        if scope == "site" and target not in {state.site for state in fleet.nodes.values()}:
            raise KeyError(target)
        if not SHORTEST_PAUSE_S <= for_s <= LONGEST_PAUSE_S:
            raise Refused(text.BAD_DURATION)
        for known in self.standing:
            if (known.scope, known.target) == (scope, target) and known.until >= now + for_s:
                raise Refused(text.covered_already(known, now))
        if len(self.standing) >= _MOST:
            raise Refused(text.too_many(_MOST))
        self._last_id += 1
        pause = Pause(self._last_id, scope, target, reason, who, now + for_s)  # type: ignore[arg-type]
        self.standing.append(pause)
        return pause

    def end(self, pause_id: int) -> Pause:
        """End a pause and return it. Raise `KeyError` if it does not exist."""
        for pause in self.standing:
            if pause.id == pause_id:
                self.standing.remove(pause)
                return pause
        raise KeyError(str(pause_id))

    def expire(self, now: float) -> list[Pause]:
        over = [pause for pause in self.standing if pause.until <= now]
        self.standing = [pause for pause in self.standing if pause.until > now]
        return over

    def on(self, fleet: Fleet, node: str) -> Pause | None:
        """Return the pause that covers `node`, or None."""
        return next((pause for pause in self.standing if pause.on(fleet, node)), None)

    def restore(self, orders: Iterable[PauseOrder], now: float) -> None:
        """Replace all pauses with those from a previous run or from the leading controller."""
        self.standing = [
            Pause(each.id, each.scope, each.target, each.reason, each.who, now + each.left_s) for each in orders
        ][:_MOST]
        self._last_id = max((pause.id for pause in self.standing), default=self._last_id)


def as_orders(pauses: Iterable[Pause], now: float) -> tuple[PauseOrder, ...]:
    return tuple(
        PauseOrder(
            id=pause.id,
            scope=pause.scope,
            left_s=max(pause.until - now, 0.0),
            target=pause.target,
            reason=pause.reason[:_LONGEST_TEXT],
            who=pause.who[:_LONGEST_TEXT],
        )
        for pause in pauses
    )
