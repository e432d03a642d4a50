"""A pause stops automatic moves for the fleet, a site or a node. Each pause has a reason, an author and an end time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, get_args

from vagus_controller.core.failover import pauses_text as text
from vagus_controller.core.failover.pause import Pause, Scope
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.models.records import MAX_PAUSE_S, MIN_PAUSE_S, Refused
from vagus_protocol.messages import PauseOrder

_MAX_PAUSES: Final = 200
# Maximum length of a reason or author name when it is saved or sent to other controllers.
_MAX_TEXT_LENGTH: Final = 1000


class Pauses:
    def __init__(self) -> None:
        self.active: list[Pause] = []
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
        if not MIN_PAUSE_S <= for_s <= MAX_PAUSE_S:
            raise Refused(text.BAD_DURATION)
        for existing in self.active:
            if (existing.scope, existing.target) == (scope, target) and existing.until >= now + for_s:
                raise Refused(text.covered_already(existing, now))
        if len(self.active) >= _MAX_PAUSES:
            raise Refused(text.too_many(_MAX_PAUSES))
        self._last_id += 1
        pause = Pause(self._last_id, scope, target, reason, who, now + for_s)  # type: ignore[arg-type]
        self.active.append(pause)
        return pause

    def end(self, pause_id: int) -> Pause:
        """End a pause and return it. Raise `KeyError` if it does not exist."""
        for pause in self.active:
            if pause.id == pause_id:
                self.active.remove(pause)
                return pause
        raise KeyError(str(pause_id))

    def expire(self, now: float) -> list[Pause]:
        expired = [pause for pause in self.active if pause.until <= now]
        self.active = [pause for pause in self.active if pause.until > now]
        return expired

    def covering(self, fleet: Fleet, node: str) -> Pause | None:
        """Return the pause that covers `node`, or None."""
        return next((pause for pause in self.active if pause.covers(fleet, node)), None) if self.active else None

    def restore(self, orders: Iterable[PauseOrder], now: float) -> None:
        """Replace all pauses with `orders`, which come from a previous run or from the leading controller."""
        self.active = [
            Pause(order.id, order.scope, order.target, order.reason, order.who, now + order.left_s) for order in orders
        ][:_MAX_PAUSES]
        self._last_id = max((pause.id for pause in self.active), default=self._last_id)


def as_orders(pauses: Iterable[Pause], now: float) -> tuple[PauseOrder, ...]:
    return tuple(
        PauseOrder(
            id=pause.id,
            scope=pause.scope,
            left_s=max(pause.until - now, 0.0),
            target=pause.target,
            reason=pause.reason[:_MAX_TEXT_LENGTH],
            who=pause.who[:_MAX_TEXT_LENGTH],
        )
        for pause in pauses
    )
