"""The standing orders: the state that a leader publishes for its successor.

They hold the pauses, the maintenance windows set on the web page, the running plan or drill, and the fleet's members.

The leader publishes one retained message, signed with a key that only controllers have. Someone who controls the broker
can withhold it, or replay an old one to a controller that has not seen a newer one, but cannot forge one. All orders,
from any controller or from disk, are ranked by (epoch, generation), and the newest win. Each `Desired` message names
the orders that were current when it was sent, and a new `Desired` message is sent whenever something in the orders
ends. A controller can therefore recognise older orders as outdated, and ignores them.

Orders are published before the actions that they describe: a plan's next stage before its trials, and a plan's stop
before its rollback. A controller that dies between two messages therefore leaves either a plan that can continue, or no
plan.

A pause is published as its remaining time, and republished every `REFRESH_S`. A new controller may therefore keep a
pause up to `REFRESH_S` too long, but never ends it early.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.failover.pauses import Pause, as_orders
from vagus_controller.core.leader import text
from vagus_controller.core.moves.assignments import Term
from vagus_protocol.codec import MAX_ORDERS, Rejected
from vagus_protocol.messages import DrillOrder, Member, Orders, PlanOrder, WindowOrder
from vagus_protocol.signing import open_orders, orders_key, seal_orders

REFRESH_S: Final = 30.0
_NEVER: Final = float("-inf")


class OrdersContent(NamedTuple):
    """The state that a leader hands over to its successor."""

    pauses: tuple[Pause, ...] = ()
    plan: PlanOrder | None = None
    drill: DrillOrder | None = None
    members: tuple[Member, ...] = ()
    windows: tuple[WindowOrder, ...] = ()

    def has_removals_since(self, previous: OrdersContent) -> bool:
        """Return whether a plan, drill, maintenance window or pause in `previous` has ended."""
        plan, drill = previous.plan is not None and self.plan is None, previous.drill is not None and self.drill is None
        if plan or drill or not set(previous.windows) <= set(self.windows):
            return True
        return not {pause.id for pause in previous.pauses} <= {pause.id for pause in self.pauses}


class OrderLog:
    """Tracks the newest handover state (standing orders) that this controller has published or received.

    `is_own` is true if this run of the controller published the newest orders. `published` and `payload` hold the last
    orders that this run published; `payload` is b"" until the first ones of an epoch.
    """

    def __init__(self, fleet: str, controller: str, session: str, fleet_key: bytes) -> None:
        self.term: Term = (0, 0)
        self.author = controller
        self.is_own = False
        self.payload = b""
        self.fleet = fleet
        self.controller = controller
        self._session = session
        self._key = orders_key(fleet_key)
        self.published = OrdersContent()
        self._published_at = _NEVER

    def orders(self, content: OrdersContent, now: float) -> Orders:
        """Return the handover state in the form that is saved to disk."""
        return self._orders(content, self.term, self.author, now)

    def start_epoch(self, epoch: int) -> None:
        """Start a new epoch (leadership term), in which the handover state must be published again."""
        self.term, self.author, self.is_own = (epoch, 0), self.controller, True
        self.payload, self._published_at = b"", _NEVER

    def renew(self, content: OrdersContent, now: float) -> bytes | None:
        """Return the signed handover state to publish, or None if the published one is up to date."""
        stale = bool(content.pauses) and now - self._published_at >= REFRESH_S
        if self.payload and content == self.published and not stale:
            return None
        self.term = (self.term[0], self.term[1] + 1)
        self.published, self._published_at = content, now
        orders = self._orders(content, self.term, self.controller, now)
        self.payload = seal_orders(orders, self._key)
        if len(self.payload) > MAX_ORDERS and orders.plan is not None:
            self.payload = seal_orders(replace(orders, plan=replace(orders.plan, steps=())), self._key)
        return self.payload

    def open(self, controller: str, payload: bytes) -> Orders | Rejected:
        """Verify and decode the handover state that `controller` published."""
        orders = open_orders(payload, self._key, self.fleet)
        if isinstance(orders, Orders) and orders.controller != controller:
            return Rejected(text.wrong_author(orders.controller, controller))
        return orders

    def is_newer(self, orders: Orders) -> bool:
        return (orders.epoch, orders.generation) > self.term

    def adopt(self, orders: Orders) -> None:
        """Record `orders` as the newest known handover state."""
        self.term, self.author, self.is_own = (orders.epoch, orders.generation), orders.controller, False

    def _orders(self, content: OrdersContent, term: Term, controller: str, now: float) -> Orders:
        return Orders(
            v=1,
            fleet=self.fleet,
            controller=controller,
            session=self._session,
            epoch=term[0],
            generation=term[1],
            pauses=as_orders(content.pauses, now),
            plan=content.plan,
            drill=content.drill,
            members=content.members,
            windows=content.windows,
        )
