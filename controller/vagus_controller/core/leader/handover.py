"""Hands pauses, the running plan or drill, and the member list from one leader to the next.

`orders.py` describes the model. The leader publishes its local state as standing orders. Any other controller updates
its local state from the newest orders.

A new leader continues the rest of a plan unless a pause covers it, and aborts a drill. It reports any work that cannot
continue.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from msgspec import Struct

from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.pauses_text import covers
from vagus_controller.core.failover.policy import Failover, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.rosters import Rosters
from vagus_controller.core.leader import text
from vagus_controller.core.leader.leadership import Leadership
from vagus_controller.core.leader.orders import Book, Standing
from vagus_controller.core.moves.assignments import Term
from vagus_controller.core.moves.drills import Drills
from vagus_controller.core.moves.plans import Plans
from vagus_controller.core.moves.unfinished import unfinished
from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import Severity
from vagus_protocol import topics
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import DrillOrder, Orders, PlanOrder, WindowOrder


class Left(Struct, frozen=True, kw_only=True):
    """The plan and drill that a previous run or another leader had in progress."""

    plan: PlanOrder | None = None
    drill: DrillOrder | None = None

    def begun(self, failover: Failover) -> Collection[Pair]:
        """Return the plan's pairs that are currently on trial."""
        steps = self.plan.steps if self.plan is not None else ()
        return {(each.a, each.b) for each in steps if failover.trying((each.a, each.b), each.path)}


_NOTHING = Left()


class Handover:
    """Keeps this controller's state and the standing orders in sync.

    `anchor()` sends a node a new `Desired` message, which marks all earlier orders as outdated.
    """

    def __init__(
        self,
        book: Book,
        leadership: Leadership,
        pauses: Pauses,
        plans: Plans,
        drills: Drills,
        rosters: Rosters,
        outbox: Outbox,
        anchor: Callable[[], None],
    ) -> None:
        self._book = book
        self._leadership = leadership
        self._pauses = pauses
        self._plans = plans
        self._drills = drills
        self._rosters = rosters
        self._outbox = outbox
        self._anchor = anchor
        # The inherited work until it is taken over; None if all local state belongs to this term.
        self._left: Left | None = None
        # `windows` is set by the owner of the maintenance windows. `_others` holds the previous leader's windows until
        # `take_windows` is called.
        self.windows: tuple[WindowOrder, ...] = ()
        self._others: tuple[str, tuple[WindowOrder, ...]] | None = None
        # Newer orders from another controller that arrived while this one was leading.
        self._newer: Orders | None = None
        self._overwritten = False
        # True if something in the published orders has ended and no node has been sent a `Desired` message since.
        self._ended = False

    # --- publishing orders -------------------------------------------------------------------------------------------

    def orders(self, now: float) -> Orders:
        """Return the current standing orders, for saving to disk."""
        return self._book.orders(self._standing, now)

    def say_orders(self, now: float) -> None:
        """Publish the standing orders for the next leader if they have changed or need a refresh."""
        if not self._leadership.leads:
            return
        before, standing = self._book.said, self._standing
        if self._book.renew(standing, now):
            self._ended = self._ended or standing.lacks(before)
            self.send_orders()

    def send_orders(self) -> None:
        self._outbox.publish(topics.orders(self._book.fleet, self._book.controller), self._book.payload)

    def tick(self, now: float) -> None:
        """Keep the published orders up to date. Call this only while leading."""
        if self._overwritten:
            self._overwritten = False
            self.send_orders()
        self.say_orders(now)
        if self._ended:
            self._ended = False
            self._anchor()

    @property
    def generation(self) -> int:
        """The generation of the newest standing orders."""
        return self._book.term[1]

    @property
    def _standing(self) -> Standing:
        left = self._left or _NOTHING
        plan, drill = self._plans.order or left.plan, self._drills.order or left.drill
        return Standing(tuple(self._pauses.standing), plan, drill, self._rosters.members, self.windows)

    def take_windows(self) -> tuple[str, tuple[WindowOrder, ...]] | None:
        """Return the previous leader's name and maintenance windows once, so that this controller can adopt them."""
        others, self._others = self._others, None
        return others

    # --- receiving orders --------------------------------------------------------------------------------------------

    def on_orders(self, controller: str, payload: bytes, now: float) -> None:
        """Handle standing orders from the broker.

        The newest orders win. If this controller's retained orders were overwritten, `tick` publishes them again.
        """
        mine = controller == self._book.controller
        if mine and payload == self._book.payload:
            self._overwritten = False
            return
        told = self._book.open(controller, payload) if payload else None
        if isinstance(told, Rejected):
            self._outbox.complain(controller, text.unsigned_orders(controller, told.reason))
        elif told is not None:
            self._leadership.saw_epoch(told.epoch)
            if self._book.is_newer(told):
                if self._leadership.leads:
                    self._newer = told
                else:
                    self.follow(told, now)
                return
        self._overwritten = self._overwritten or mine

    def follow(self, told: Orders, now: float) -> None:
        """Replace the local state with the orders from another leader or a previous run."""
        if self._book.ours:
            same_name = told.controller == self._book.controller
            for pause in self._pauses.standing:
                if not any(pause.is_in(each) for each in told.pauses):
                    self._lost(text.pause_overruled(pause, told.controller, same_name=same_name), pause.target)
        self._book.take(told)
        self._newer = None
        self._pauses.restore(told.pauses, now)
        if told.members:  # release 0.1 sends no members
            self._rosters.follow(told.members)
        if told.windows is not None:
            self._others = (told.controller, told.windows)
        self._left = Left(plan=told.plan, drill=told.drill)

    # --- changes of leadership ---------------------------------------------------------------------------------------

    def leave(self, reason: str, now: float) -> None:
        """Stop leading, and keep the running plan or drill for the next leader, which may be this controller again."""
        standing = self._standing
        self._left = Left(plan=standing.plan, drill=standing.drill)
        self._plans.abandon(reason, now)
        if self._newer is not None:
            self.follow(self._newer, now)

    def inherit(self, told_under: Term, now: float) -> Left:
        """Start leading: publish the standing orders under the new epoch and return the inherited work.

        `told_under` is the newest (epoch, generation) of orders that any node's `Desired` message refers to.
        """
        if self._newer is not None:
            self.follow(self._newer, now)
        if self._left is not None:
            self._check(self._left, told_under, now)
        self._book.begin_epoch(self._leadership.epoch)
        self.say_orders(now)
        return self._left or _NOTHING

    def _check(self, left: Left, told_under: Term, now: float) -> None:
        """Record the inherited pauses in the ledger, or discard them and the plan if the orders are outdated.

        Orders are outdated if another controller has led since, or if old orders were published again.
        """
        if self._book.term >= told_under:
            for pause in self._pauses.standing:
                self._outbox.decision(pause.who, "pause", covers(pause), text.pause_kept(pause, now))
            return
        author, epoch = self._book.author, self._book.term[0]
        for pause in self._pauses.standing:
            self._lost(text.pause_outdated(pause, author, epoch), pause.target)
        self._pauses.restore((), now)
        if left.plan is not None:
            self._plans.give_up(left.plan, text.outdated(author, epoch), left.plan.done)
        self._left = _NOTHING

    def take_up(self, fleet: Fleet, failover: Failover, now: float) -> None:
        """Continue the inherited plan. No further stage begins if a pause covers a waiting pair."""
        plan = (self._left or _NOTHING).plan
        if plan is not None and not plan.steps:
            self._plans.give_up(plan, text.PLAN_TOO_LARGE, plan.done)
        elif plan is not None:
            executor = self._plans.executor
            rest = unfinished(plan, fleet, failover, lambda pair: executor.on_trial(pair) is not None)
            covered = (self._pauses.on(fleet, node) for step in rest.waiting for node in step.pair)
            pause = next(filter(None, covered), None)
            self._plans.take_up(plan, rest, pause, now)
        self._left = None

    def _lost(self, line: str, subject: str) -> None:
        self._outbox.event("controller", "pause", subject or "fleet", line, Severity.WARNING)
