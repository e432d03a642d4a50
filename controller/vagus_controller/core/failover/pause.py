"""One pause of automatic moves. `pauses.py` keeps those that are active."""

from __future__ import annotations

from typing import Literal

import msgspec

from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.models.names import same_name
from vagus_controller.models.records import PauseView
from vagus_protocol.messages import PauseOrder

Scope = Literal["fleet", "site", "node"]


class Pause(msgspec.Struct, frozen=True):
    """An active pause.

    `until` is the monotonic time at which the pause ends. When the pause is saved or sent to other controllers, `until`
    is converted to the seconds remaining. Wall-clock time is not used, because wall clocks can jump.
    """

    id: int
    scope: Scope
    target: str
    reason: str
    who: str
    until: float

    def covers(self, fleet: Fleet, node: str) -> bool:
        """Return whether this pause covers `node`."""
        if self.scope == "site":
            state = fleet.nodes.get(node)
            return state is not None and same_name(state.site, self.target)
        return self.scope == "fleet" or self.target == node

    def matches(self, order: PauseOrder) -> bool:
        """Return whether `order`, a pause that a controller published, has this pause's scope, target and author."""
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
