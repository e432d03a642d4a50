"""Passes the pauses, the running plan or drill, and the member list from one leader to the next.

The leader publishes this "handover state" in one retained MQTT message. The code calls that message the orders (see
`orders.py`). Every other controller copies the newest handover state.

A new leader continues an unfinished plan, unless the remaining pairs are paused. A new leader always aborts an
unfinished drill. Work that cannot continue is recorded in the ledger.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from msgspec import Struct

from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.policy import FailoverPolicy, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node_keys import NodeKeys
from vagus_controller.core.fleet.rosters import Rosters
from vagus_controller.core.leader import text
from vagus_controller.core.leader.leadership import Leadership
from vagus_controller.core.leader.orders import OrderLog, OrdersContent
from vagus_controller.core.moves.assignments import Term
from vagus_controller.core.moves.drills import Drills
from vagus_controller.core.moves.plans import Plans
from vagus_controller.core.moves.unfinished import remaining_work
from vagus_controller.core.outbox import Outbox
from vagus_controller.core.repair.attempts import from_orders
from vagus_controller.core.repair.restarts import Restarts
from vagus_controller.models.records import Severity
from vagus_protocol import topics
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import DrillOrder, Mute, Orders, PlanOrder


class InheritedWork(Struct, frozen=True, kw_only=True):
    """The plan and the drill that were in progress under another leader, or before this controller restarted."""

    plan: PlanOrder | None = None
    drill: DrillOrder | None = None

    def pairs_on_trial(self, failover: FailoverPolicy) -> Collection[Pair]:
        """Return the plan's pairs whose move is still being verified."""
        steps = self.plan.steps if self.plan is not None else ()
        return {(step.a, step.b) for step in steps if failover.is_trying((step.a, step.b), step.path)}


_NO_WORK = InheritedWork()


class Handover:
    """Publishes the state that the next leader needs (the "orders"), and applies the orders of other controllers.

    The callback `invalidate_old_orders()` keeps a later leader from using outdated orders. It sends one node a new
    `Desired` message, which contains the version of the current orders. A later leader reads that message, and ignores
    all orders with an older version. `on_new_key(node)` is called if adopted orders change a node's key.
    """

    def __init__(
        self,
        order_log: OrderLog,
        leadership: Leadership,
        pauses: Pauses,
        plans: Plans,
        drills: Drills,
        rosters: Rosters,
        restarts: Restarts,
        outbox: Outbox,
        invalidate_old_orders: Callable[[], None],
        keys: NodeKeys,
        on_new_key: Callable[[str], None],
    ) -> None:
        self._order_log = order_log
        self._leadership = leadership
        self._pauses = pauses
        self._plans = plans
        self._drills = drills
        self._rosters = rosters
        self._restarts = restarts
        self._outbox = outbox
        self._invalidate_old_orders = invalidate_old_orders
        self._keys = keys
        self._on_new_key = on_new_key
        # The previous leader's unfinished plan and drill. The value becomes None when this controller takes them over.
        self._inherited: InheritedWork | None = None
        # Returns the mutes. Until a standby of release 0.10 has our settings, it replaces its mutes with these.
        self.read_mutes: Callable[[], tuple[Mute, ...]] = tuple
        # Pauses, plans and other state that another controller published while this one was leading. The state is newer
        # than ours, and is applied at the next change of leadership.
        self._newer: Orders | None = None
        self._overwritten = False
        # The name of the last other controller whose state this controller has adopted since it started, or "".
        self.other_leader = ""
        # True if a published pause, plan or drill has ended, but `invalidate_old_orders` has not
        # been called yet. Until that call, a later leader could find the older published state and treat the item as
        # still active.
        self._ended = False

    # --- publishing the state for the next leader --------------------------------------------------------------------

    def orders(self, now: float) -> Orders:
        """Return the current pauses, plan, drill and other state that the next leader needs, for saving to disk."""
        return self._order_log.orders(self._content, now)

    def publish_orders(self, now: float) -> None:
        """Publish the pauses, plan and other state for the next leader, if the published copy is out of date."""
        if not self._leadership.leads:
            return
        previous, content = self._order_log.published, self._content
        if self._order_log.renew(content, now):
            self._ended = self._ended or content.has_removals_since(previous)
            self.send_orders()

    def send_orders(self) -> None:
        self._outbox.publish(topics.orders(self._order_log.fleet, self._order_log.controller), self._order_log.payload)

    def tick(self, now: float) -> None:
        """Keep the state that is published for the next leader up to date. Call this only while leading."""
        if self._overwritten:
            self._overwritten = False
            self.send_orders()
        self.publish_orders(now)
        if self._ended:
            self._ended = False
            self._invalidate_old_orders()

    @property
    def generation(self) -> int:
        """The version number of the newest state that was published for the next leader."""
        return self._order_log.term[1]

    @property
    def plan(self) -> PlanOrder | None:
        """The multi-pair plan that the leader is running or that the next leader will resume, or None."""
        return self._plans.order or (self._inherited or _NO_WORK).plan

    @property
    def _content(self) -> OrdersContent:
        drill = self._drills.order or (self._inherited or _NO_WORK).drill
        pauses, restarts = tuple(self._pauses.active), self._restarts.attempts
        members, peering = self._rosters.members, self._rosters.peers.state
        salts = tuple(self._keys.salts.items())
        return OrdersContent(pauses, self.plan, drill, members, self.read_mutes(), restarts, peering, salts)

    # --- receiving the state from another leader ---------------------------------------------------------------------

    def on_orders(self, controller: str, payload: bytes, now: float) -> None:
        """Handle a message in which a leader published its pauses, plan and other state for its successor.

        The newest state wins. If someone has overwritten this controller's retained message, `tick` publishes the
        message again.
        """
        is_own = controller == self._order_log.controller
        if is_own and payload == self._order_log.payload:
            self._overwritten = False
            return
        orders = self._order_log.open(controller, payload) if payload else None
        if isinstance(orders, Rejected):
            self._outbox.warn(controller, text.unsigned_orders(controller, orders.reason))
        elif orders is not None:
            self._leadership.record_epoch(orders.epoch)
            if self._order_log.is_newer(orders):
                if self._leadership.leads:
                    self._newer = orders
                else:
                    self.adopt(orders, now)
                return
        self._overwritten = self._overwritten or is_own

    def adopt(self, orders: Orders, now: float) -> None:
        """Take over the pauses, plan, drill and members from another leader, or from before a restart."""
        if self._order_log.is_own:
            same_name = orders.controller == self._order_log.controller
            for pause in self._pauses.active:
                if not any(pause.matches(order) for order in orders.pauses):
                    self._warn_pause_lost(
                        text.pause_overruled(pause, orders.controller, same_name=same_name), pause.target
                    )
        self._order_log.adopt(orders)
        if orders.controller != self._order_log.controller:
            self.other_leader = orders.controller
        self._newer = None
        self._pauses.restore(orders.pauses, now)
        self._restarts.adopt(from_orders(orders.restarts, now))
        for node in self._keys.adopt(orders.key_salts):
            self._on_new_key(node)
        # A fleet whose peers are all in settings files has no members, but its choice of peers applies to the nodes
        # that use the roster later.
        if orders.members or not self._rosters.members:
            # A member that was admitted with another key is a machine that has been replaced since.
            members = (
                each for each in orders.members if self._keys.has_salt(each.name, orders.key_salts.get(each.name, ""))
            )
            self._rosters.adopt(tuple(members), orders.peering)
        self._inherited = InheritedWork(plan=orders.plan, drill=orders.drill)

    # --- changes of leadership ---------------------------------------------------------------------------------------

    def step_down(self, reason: str, now: float) -> None:
        """Stop leading, and keep the running plan or drill for the next leader.

        The next leader may be this controller again.
        """
        content = self._content
        self._inherited = InheritedWork(plan=content.plan, drill=content.drill)
        self._plans.abandon(reason, now)
        if self._newer is not None:
            self.adopt(self._newer, now)

    def inherit(self, newest_term: Term, now: float) -> InheritedWork:
        """Start leading: publish the state for the next leader, and return the previous leader's unfinished work.

        `newest_term` is the newest version of that state to which any `Desired` message refers. If the state received
        from the previous leader has an older version, that state is outdated and is discarded.
        """
        if self._newer is not None:
            self.adopt(self._newer, now)
        if self._inherited is not None:
            self._validate_inherited(self._inherited, newest_term, now)
        self._order_log.start_epoch(self._leadership.epoch)
        self.publish_orders(now)
        return self._inherited or _NO_WORK

    def _validate_inherited(self, inherited: InheritedWork, newest_term: Term, now: float) -> None:
        """Check whether the pauses and the plan received from the previous leader are still current.

        If they are not, discard them. They are outdated if another controller has led in the meantime, or if someone
        has published an old message again.
        """
        if self._order_log.term >= newest_term:
            # This controller's ledger lacks the pauses that were made on another one.
            for pause in self._pauses.active if self.other_leader else ():
                self._outbox.event("controller", "pause", pause.target or "fleet", text.pause_kept(pause, now))
            return
        author, epoch = self._order_log.author, self._order_log.term[0]
        for pause in self._pauses.active:
            self._warn_pause_lost(text.pause_outdated(pause, author, epoch), pause.target)
        self._pauses.restore((), now)
        if inherited.plan is not None:
            self._plans.give_up(inherited.plan, text.outdated(author, epoch), inherited.plan.done, now)
        self._inherited = _NO_WORK

    def resume_plan(self, fleet: Fleet, failover: FailoverPolicy, now: float) -> None:
        """Continue the previous leader's plan. If one of the remaining pairs is paused, stop before the next stage."""
        plan = (self._inherited or _NO_WORK).plan
        if plan is not None and not plan.steps:
            self._plans.give_up(plan, text.PLAN_TOO_LARGE, plan.done, now)
        elif plan is not None:
            executor = self._plans.executor
            rest = remaining_work(plan, fleet, failover, lambda pair: executor.on_trial(pair) is not None)
            covered = (self._pauses.covering(fleet, node) for step in rest.waiting for node in step.pair)
            pause = next(filter(None, covered), None)
            self._plans.resume_inherited(plan, rest, pause, now)
        self._inherited = None

    def _warn_pause_lost(self, line: str, subject: str) -> None:
        self._outbox.event("controller", "pause", subject or "fleet", line, Severity.WARNING)
