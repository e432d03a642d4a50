"""Carries out plans. A plan moves one or more pairs to another path.

The `Executor` (`transaction.py`) decides what happens next in a plan, and returns actions. This module applies the
actions, always in this order:

  1. Update the assigned paths in the failover policy.
  2. Publish the state for the next leader, if a plan with several pairs continues or ends.
  3. Send one `Desired` message to each affected node.
  4. Write to the ledger.

New moves and rollbacks are sent to the nodes at once. Confirmations are collected, and `flush` sends them together.
There may be thousands of confirmations at once, and a short delay is safe because agents wait several seconds for a
confirmation. A plan with several pairs that succeeds sends its last confirmations before step 2. Otherwise the next
leader could find unconfirmed moves without their plan, and would never report the plan as done.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.core.detect.link.text import headline
from vagus_controller.core.failover.decision import CoolDown, PlanSummary
from vagus_controller.core.failover.guards_text import describe_plan
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.failover.pauses_text import stops_plan
from vagus_controller.core.failover.policy import Decision, FailoverPolicy, Pair
from vagus_controller.core.failover.trials import retry_s
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves import plans_text as text
from vagus_controller.core.moves.assignments import Term
from vagus_controller.core.moves.transaction import (
    Action,
    Checks,
    Confirm,
    Executor,
    Finished,
    MovePlan,
    PlanRun,
    Refuse,
    RollBack,
    SendBack,
    Try,
)
from vagus_controller.core.moves.unfinished import Unfinished, plan_order
from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import LedgerEntry, PlanView, Severity, StageView, StepView
from vagus_protocol.messages import Observed, PlanOrder, StepOrder

UNDER_WAY: Final = "under way"
# The outcome texts that mark a move or plan in the ledger as still unfinished.
OPEN: Final = (text.ON_TRIAL, UNDER_WAY)
_MAX_INHERITED: Final = 10
# The number of plan records to save. Each crash during a plan leaves one more ledger entry that needs its record.
_MAX_RECORDS: Final = 10


class PlanRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The saved facts from which `interrupted.py` completes a plan's ledger entry after a crash.

    While the plan runs, the record holds its `steps` and the number of pairs that were moved `before` it was resumed.
    Afterwards it holds only the `outcome`, because the saved state can reach the disk earlier than the ledger does.
    """

    steps: tuple[StepOrder, ...] = ()
    before: int = 0
    outcome: str = ""


class Plans:
    """Starts plans and applies their actions.

    `publish_desired(node)` publishes the node's `Desired` message if the message has changed. It returns the message's
    (epoch, generation), or None if the message cannot be sent. `publish_orders(now)` publishes the state for the next
    leader (`leader/orders.py`) if that state has changed.
    """

    def __init__(
        self,
        failover: FailoverPolicy,
        checks: Checks,
        publish_desired: Callable[[str], Term | None],
        publish_orders: Callable[[float], None],
        outbox: Outbox,
    ) -> None:
        self.executor = Executor(checks)
        self._checks = checks
        self._failover = failover
        self._publish_desired = publish_desired
        self._publish_orders = publish_orders
        self._outbox = outbox
        # A drill (a rehearsed failover) keeps its own records, so this callback receives each of its executor actions.
        # The callback returns any further actions to carry out.
        self.on_drill: Callable[[Action, float], list[Action]] = lambda _action, _now: []
        # The ledger entry of each move that is still being verified, by pair.
        self._entries: dict[Pair, LedgerEntry] = {}
        # The ledger entry of each running plan that has several steps, by plan ID.
        self._plan_entries: dict[int, LedgerEntry] = {}
        # The records of the most recent plans that have a ledger entry, by the entry's ID.
        self.records: dict[int, PlanRecord] = {}
        # The pairs whose move has been verified, but whose nodes have not been sent the confirmation yet.
        self._unsent: set[Pair] = set()
        # After an automatic plan fails, new automatic plans must wait (a cool-down). These fields hold the number of
        # failures in a row, the time at which the wait ends, and the reason for the wait.
        self._failure_streak = 0
        self._cooldown_until = 0.0
        self._cooldown_reason = ""
        # The finished plans of earlier runs and leaders, each with its start.
        self._inherited: deque[tuple[float, PlanView]] = deque(maxlen=_MAX_INHERITED)

    def busy(self, now: float) -> PlanSummary | CoolDown | None:
        """Return the reason why a non-urgent automatic plan cannot start now, or None.

        The reason is either a running plan, or the waiting time (cool-down) after a failed plan.
        """
        if self.executor.busy or now >= self._cooldown_until:
            return self.executor.busy
        return CoolDown(self._cooldown_reason, self._cooldown_until - now)

    def is_moving(self, pair: Pair) -> bool:
        """Return whether the pair's move is still being verified, or its confirmation has not been sent yet."""
        return self.executor.on_trial(pair) is not None or pair in self._unsent

    # --- starting and stopping plans ---------------------------------------------------------------------------------

    def apply_decisions(self, decisions: list[Decision], now: float) -> None:
        """Carry out the failover policy's decisions.

        Each urgent move starts at once in its own plan. The other moves share one plan, which first tests the move on a
        single pair (the canary).
        """
        moves = [decision for decision in decisions if decision.moves and not decision.untested]
        self._assign([decision for decision in decisions if decision.moves and decision.untested], now)
        plans = [self._plan(((move,),), urgent=True) for move in moves if move.urgent]
        non_urgent = [move for move in moves if not move.urgent]
        if non_urgent:
            # The canary is the pair that is most likely to succeed. Otherwise one faulty node could hold up all pairs.
            failures = self._failover.trials.failures_by_node()
            non_urgent.sort(key=lambda move: sum(failures[node, move.path] for node in move.pair))
            plans.append(self._plan(split_into_stages(tuple(non_urgent))))
        if plans:
            self._start(plans, now)
        for decision in decisions:
            if not decision.moves:
                self._record_decision(decision, "vagus", outcome="")

    def _assign(self, moves: list[Decision], now: float) -> None:
        """Make moves final at once, without a trial."""
        for move in moves:
            self.executor.drop(move.pair)
            self._failover.record(move, now)
            self._failover.confirm(move.pair, now)
            self._unsent.add(move.pair)
            self._record_decision(move, "vagus", outcome="done")
        if moves:
            self.flush()

    def start_manual(self, plan: MovePlan, now: float) -> LedgerEntry | None:
        """Start the moves that an operator requested, and return the ledger entry that records them.

        Several moves get one entry for the whole plan. A single move has only its own entry.
        """
        if len(plan.steps) > 1:
            entry = self._record_start(plan)
            self._start([plan], now)
            return entry
        self._start([plan], now)
        return self._entries.get(plan.steps[0].pair)

    def start_drill(self, plan: MovePlan, now: float) -> None:
        self._start([plan], now)

    def cancel(self, pair: Pair, reason: str, now: float) -> None:
        """Cancel the pair's move while it is still being verified, and stop its plan."""
        self._apply(self.executor.cancel(pair, reason, now), now)

    def watch(self, fleet: Fleet, pairs: Iterable[Pair], now: float) -> None:
        """Mark an unconfirmed move as failed if its new path has become unusable.

        A move whose old path is dead is left alone, because the pair has no path to return to.
        """
        for pair in pairs:
            plan = self.executor.on_trial(pair)
            if plan is None or plan.drill or plan.force:
                continue
            step = next(step for step in plan.steps if step.pair == pair)
            tried = self._failover.links.status(fleet, pair, step.path, now)
            if tried.unusable and step.was != step.path and not self._checks.dead(plan, step, now):
                self._apply(self.executor.fail(pair, headline(tried), now), now)

    def resume(self, trials: Iterable[Decision], now: float) -> None:
        """Continue verifying the moves that were left unconfirmed by a change of leader or a restart.

        Each move gets its own plan.
        """
        plans = [self._plan(((trial,),), urgent=True, resumed=True) for trial in trials]
        if plans:
            self._start(plans, now)

    def halt(self, covers: Callable[[Pair], bool], reason: str, now: float) -> None:
        """Stop a plan before its next stage if `covers(pair)` is true for any pair that is still waiting to move."""
        self._apply(self.executor.halt(covers, reason, now), now)

    @property
    def order(self) -> PlanOrder | None:
        """The running multi-pair plan in the form that is published for the next leader, or None."""
        run = self.executor.multi_pair_run
        return plan_order(run) if run is not None else None

    def resume_inherited(self, order: PlanOrder, remaining: Unfinished, paused: Pause | None, now: float) -> None:
        """Continue a plan after a change of leader or a restart.

        `paused` is a pause that applies to one of the waiting pairs, or None. With a pause, the plan stops before it
        moves the waiting pairs.
        """
        stages = tuple(stage for stage in (remaining.on_trial, remaining.waiting) if stage)
        if stages == (remaining.waiting,) and not remaining.moved:
            stages = split_into_stages(remaining.waiting)
        if not stages:
            if remaining.skipped:
                self.give_up(order, text.nothing_left(remaining.skipped), remaining.moved, now)
            else:
                self._record_inherited(order, text.finished(remaining.moved, order.count), "done", now)
            return
        plan = MovePlan(
            id=self.executor.new_id(),
            who=order.who,
            reason=text.plan_resumed(order, remaining.moved, remaining.skipped),
            stages=stages,
            force=order.force,
            resumed=True,
            before=remaining.moved,
        )
        self._record_start(plan)
        self._start([plan], now)
        if paused:
            waiting = {step.pair for step in remaining.waiting}
            self.halt(waiting.__contains__, stops_plan(paused, inherited=True), now)

    def give_up(self, order: PlanOrder, reason: str, moved: int, now: float) -> None:
        """Record that a plan from before a takeover or restart will not be continued."""
        self._record_inherited(order, text.given_up(moved, order.count, reason), "stopped", now)

    def _record_inherited(self, order: PlanOrder, message: str, state: Literal["done", "stopped"], now: float) -> None:
        self._outbox.decision(order.who, "plan", "fleet", f"{order.what}: {order.reason}", outcome=message)
        severity = Severity.WARNING if state == "stopped" else Severity.INFO
        self._outbox.event("controller", "failover", "fleet", text.plan_ended(order.what, message), severity)
        view = PlanView(
            id=self.executor.new_id(),
            who=order.who,
            what=order.what,
            reason=order.reason,
            state=state,
            outcome=message if state == "stopped" else "",
            stages=(),
        )
        self._inherited.appendleft((now, view))
        self._outbox.save()

    def abandon(self, reason: str, now: float) -> None:
        """Drop all running moves and plans without finishing them, because this controller is no longer the leader."""
        for entry in self._entries.values():
            self._outbox.outcome(entry, text.trial_left(reason))
        self._entries.clear()
        self._unsent.clear()
        self._apply(self.executor.abandon(text.plan_left(reason)), now)

    def _plan(
        self, stages: tuple[tuple[Decision, ...], ...], *, urgent: bool = False, resumed: bool = False
    ) -> MovePlan:
        reason = stages[0][0].reason
        return MovePlan(
            id=self.executor.new_id(), who="vagus", reason=reason, stages=stages, urgent=urgent, resumed=resumed
        )

    def _start(self, plans: list[MovePlan], now: float) -> None:
        unconfirmed = [step.pair for plan in plans for step in plan.steps if step.pair in self._unsent]
        for node in sorted({node for pair in unconfirmed for node in pair}):
            # The pair's previous move is verified, but the node has not been sent the confirmation yet. Send it first.
            # Otherwise a failure of the new move would make the agent undo both moves.
            self._publish_desired(node)
        self._apply([action for plan in plans for action in self.executor.start(plan, now)], now)

    # --- inputs ------------------------------------------------------------------------------------------------------

    def on_observed(self, observed: Observed, now: float) -> None:
        self._apply(self.executor.on_observed(observed, now), now)

    def tick(self, now: float) -> None:
        self._apply(self.executor.tick(now), now)
        self.flush()

    def flush(self) -> None:
        """Send the collected confirmations of verified moves to the nodes."""
        if not self._unsent:
            return
        for node in sorted({node for pair in self._unsent for node in pair}):
            self._publish_desired(node)
        self._unsent.clear()
        self._outbox.save()
        self._outbox.changed()

    # --- applying actions --------------------------------------------------------------------------------------------

    def _apply(self, actions: list[Action], now: float) -> None:
        if not actions:
            return
        for action in [action for action in actions if action.plan.drill]:
            actions = [*actions, *self.on_drill(action, now)]
        touched: set[str] = set()
        for action in actions:
            if isinstance(action, Try):
                for step in action.steps:
                    if not self._failover.is_trying(step.pair, step.path):
                        self._failover.record(step, now)
                    touched.update(step.pair)
            elif isinstance(action, Confirm):
                self._failover.confirm(action.step.pair, now)
                self._unsent.add(action.step.pair)
            elif isinstance(action, RollBack):
                self._failover.roll_back(action.step.pair, action.reason, now, failed=action.failed)
                touched.update(action.step.pair)
            elif isinstance(action, SendBack):
                self._failover.roll_back(action.step.pair, text.WAS_A_DRILL, now, failed=False)
                touched.update(action.step.pair)
        if any(isinstance(action, Finished) and action.plan.count > 1 and not action.stopped for action in actions):
            self.flush()
        if not all(action.plan.urgent for action in actions):
            self._publish_orders(now)
        terms = {node: self._publish_desired(node) for node in sorted(touched)}
        self._unsent = {pair for pair in self._unsent if not touched.issuperset(pair)}
        for action in actions:
            if isinstance(action, Try):
                for step in action.steps:
                    self.executor.mark_sent(step.pair, terms)
        for action in actions:
            if isinstance(action, Finished):
                self._update_cooldown(action, now)
            self._record_action(action)
        if touched:
            self._outbox.save()
        self._outbox.changed()

    def _record_action(self, action: Action) -> None:
        plan = action.plan
        if plan.drill or isinstance(action, SendBack):
            return
        if isinstance(action, Try):
            for step in action.steps:
                self._entries[step.pair] = self._record_decision(step, plan.who, outcome=text.ON_TRIAL)
        elif isinstance(action, Confirm):
            self._record_outcome(action.step, action.outcome, text.moved(action.step, plan.who), Severity.INFO)
        elif isinstance(action, RollBack):
            step, reason = action.step, action.reason
            self._record_outcome(step, text.rolled_back(step, reason), text.not_moved(step, reason), Severity.WARNING)
        elif isinstance(action, Refuse):
            step = action.step
            reason = text.not_begun(step, action.reason)
            self._outbox.decision(plan.who, "refuse", "--".join(step.pair), reason, outcome="")
        elif plan.count > 1 or plan.id in self._plan_entries:
            self._record_finish(action)

    def _update_cooldown(self, action: Finished, now: float) -> None:
        """Delay the next automatic plans if a plan failed without moving any pair. Reset the count if a pair moved."""
        if action.plan.urgent or not action.plan.automatic:
            return
        if action.moved:
            self._failure_streak = 0
        if action.moved or not action.failed:
            return
        # Without this delay, a new plan would start at once and try the same failing move on the next pair. Every pair
        # would be disturbed in turn.
        self._failure_streak += 1
        self._cooldown_until = now + retry_s(self._failure_streak)
        self._cooldown_reason = action.stopped

    def _record_start(self, plan: MovePlan) -> LedgerEntry:
        entry = self._plan_entries[plan.id] = self._outbox.decision(
            plan.who, "plan", plan_subject(plan), f"{describe_plan(plan.summary)}: {plan.reason}", outcome=UNDER_WAY
        )
        steps = tuple(StepOrder(*step.pair, step.path, step.origin) for step in plan.steps)
        self.keep_record(entry.id, PlanRecord(steps=steps, before=plan.before))
        return entry

    def keep_record(self, entry_id: int, record: PlanRecord) -> None:
        """Save the record of the plan whose ledger entry has the ID `entry_id`, and forget the oldest records."""
        self.records.pop(entry_id, None)
        self.records = dict([*self.records.items(), (entry_id, record)][-_MAX_RECORDS:])
        self._outbox.save()

    def _record_finish(self, action: Finished) -> None:
        plan = action.plan
        message = text.finished(action.moved, plan.count, action.stopped)
        entry = self._plan_entries.pop(plan.id, None)
        if entry is not None:
            self._outbox.outcome(entry, message)
            self.keep_record(entry.id, PlanRecord(outcome=message))
        severity = Severity.WARNING if action.stopped else Severity.INFO
        self._outbox.event(
            "controller",
            "failover",
            plan_subject(plan),
            text.plan_ended(describe_plan(plan.summary), message),
            severity,
        )

    def _record_decision(self, decision: Decision, who: str, *, outcome: str) -> LedgerEntry:
        subject = "--".join(decision.pair)
        return self._outbox.decision(
            who, decision.kind, subject, decision.reason, evidence=decision.evidence, outcome=outcome
        )

    def _record_outcome(self, step: Decision, outcome: str, event: str, severity: Severity) -> None:
        entry = self._entries.pop(step.pair, None)
        if entry is not None:
            self._outbox.outcome(entry, outcome)
        self._outbox.event("controller", "failover", "--".join(step.pair), event, severity)

    # --- views -------------------------------------------------------------------------------------------------------

    def views(self, now: float) -> tuple[PlanView, ...]:
        """Return the running and recent plans, newest first."""
        shown = [plan_view(run, now) for run in (*self.executor.running, *self.executor.recent)]
        return self._with_inherited(shown, now)

    def _with_inherited(self, views: Iterable[PlanView], now: float) -> tuple[PlanView, ...]:
        inherited = (replace(view, age_s=now - started) for started, view in self._inherited)
        return tuple(sorted((*views, *inherited), key=lambda view: -view.id))

    def finished_manual(self, now: float) -> tuple[PlanView, ...]:
        """Return the operators' latest finished plans, which are saved across restarts."""
        runs = (run for run in self.executor.recent if run.plan.who != "vagus" and not run.plan.drill)
        return self._with_inherited((plan_view(run, now) for run in runs), now)[:_MAX_INHERITED]

    def restore(self, finished: Collection[PlanView], now: float) -> None:
        self._inherited.extend((now - view.age_s, view) for view in finished)
        self.executor.skip_ids(max((view.id for view in finished), default=0))

    def add_downtime(self, downtime_s: float, restored_at: float) -> None:
        for index, (started, view) in enumerate(list(self._inherited)):
            self._inherited[index] = started - downtime_s * (started <= restored_at), view


def split_into_stages(steps: tuple[Decision, ...], dead: Collection[Pair] = ()) -> tuple[tuple[Decision, ...], ...]:
    """Split moves into stages: first the pairs whose path is dead, then a single pair as a test, then the rest."""
    lost = tuple(step for step in steps if step.pair in dead)
    others = tuple(step for step in steps if step.pair not in dead)
    return tuple(stage for stage in (lost, others[:1], others[1:]) if stage)


def plan_subject(plan: MovePlan) -> str:
    """Return the subject of the plan's ledger entry: the pair's name, or "fleet" for several pairs."""
    return "--".join(plan.steps[0].pair) if plan.count == 1 else "fleet"


def plan_view(run: PlanRun, now: float) -> PlanView:
    plan = run.plan
    stages = tuple(
        StageView(
            steps=tuple(
                StepView(
                    pair="--".join(step.pair),
                    was=step.was,
                    path=step.path,
                    state=run.states[step.pair][0],
                    reason=run.states[step.pair][1],
                )
                for step in stage
            )
        )
        for stage in plan.stages
    )
    state: Literal["under way", "stopped", "done"] = "under way"
    if run.finished:
        state = "stopped" if run.stopped else "done"
    return PlanView(
        id=plan.id,
        who=plan.who,
        what=describe_plan(plan.summary),
        reason=plan.reason,
        state=state,
        outcome=run.stopped,
        urgent=plan.urgent,
        stages=stages,
        age_s=now - run.started,
        drill=bool(plan.drill),
    )
