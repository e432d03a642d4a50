"""Builds, signs and ranks the "orders": the state that a leader publishes for the next leader.

The orders hold the pauses, the mutes, the running plan or drill, the fleet's members, and the recent restarts of
tailscaled.

The leader publishes the orders as one retained MQTT message. The message is signed with a key that only controllers
have, so an attacker who controls the broker cannot forge orders. The attacker can still withhold the message, or replay
old orders to a controller that has not seen newer orders.

Orders have a version, which is their (epoch, generation). The newest version wins, whether it comes from another
controller or from disk. Each `Desired` message contains the version of the orders that were current when the message
was sent. Whenever a pause, window, plan or drill ends, the leader sends a new `Desired` message. A controller can
therefore recognise older orders as outdated, and ignores them.

The leader publishes the orders first and acts afterwards. For example, the orders show a plan's next stage before the
moves of that stage start. They drop a failed move and all later stages before the rollback. If the leader dies
between two messages, the next leader finds either a plan that can continue, or no plan.

For each pause, the orders hold the remaining time. The leader publishes the orders again every `REFRESH_S` seconds
while a pause is active. A new leader may therefore keep a pause up to `REFRESH_S` seconds too long, but never ends a
pause early.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.failover.pauses import as_orders
from vagus_controller.core.leader import text
from vagus_controller.core.moves.assignments import Term
from vagus_controller.core.repair.attempts import Attempt, to_orders
from vagus_protocol.codec import MAX_ORDERS, Rejected
from vagus_protocol.messages import DrillOrder, Member, Mute, Orders, Peering, PlanOrder
from vagus_protocol.signing import open_orders, orders_key, seal_orders

REFRESH_S: Final = 30.0
_NEVER: Final = float("-inf")


class OrdersContent(NamedTuple):
    """The state that a leader hands over to its successor."""

    pauses: tuple[Pause, ...] = ()
    plan: PlanOrder | None = None
    drill: DrillOrder | None = None
    members: tuple[Member, ...] = ()
    mutes: tuple[Mute, ...] = ()
    restarts: tuple[Attempt, ...] = ()
    peering: Peering = Peering()
    key_salts: tuple[tuple[str, str], ...] = ()

    def has_removals_since(self, previous: OrdersContent) -> bool:
        """Return whether a plan, drill or pause in `previous` has ended."""
        plan, drill = previous.plan is not None and self.plan is None, previous.drill is not None and self.drill is None
        if plan or drill:
            return True
        return not {pause.id for pause in previous.pauses} <= {pause.id for pause in self.pauses}


class OrderLog:
    """Tracks the newest "orders" that this controller has published or received.

    Orders are the state that a leader publishes for its successor, such as pauses and plans. `is_own` is true if this
    controller process published the newest orders. `published` is the content that this process last published, and
    `payload` is the signed message. In a new epoch, `payload` is b"" until the first orders are published.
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
        """Return the state that the next leader needs, such as pauses and plans, in the form that is saved to disk."""
        return self._orders(content, self.term, self.author, now)

    def start_epoch(self, epoch: int) -> None:
        """Start a new epoch (leadership term), in which the state for the next leader must be published again."""
        self.term, self.author, self.is_own = (epoch, 0), self.controller, True
        self.payload, self._published_at = b"", _NEVER

    def renew(self, content: OrdersContent, now: float) -> bytes | None:
        """Return a signed message with `content` for the next leader, or None if the last one is still up to date."""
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
        """Verify and decode the state that `controller` published for its successor."""
        orders = open_orders(payload, self._key, self.fleet)
        if isinstance(orders, Orders) and orders.controller != controller:
            return Rejected(text.wrong_author(orders.controller, controller))
        return orders

    def is_newer(self, orders: Orders) -> bool:
        return (orders.epoch, orders.generation) > self.term

    def adopt(self, orders: Orders) -> None:
        """Record `orders` as the newest known state that a leader has published for its successor."""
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
            peering=content.peering,
            mutes=content.mutes,
            restarts=to_orders(content.restarts, now),
            key_salts=dict(content.key_salts),
        )
