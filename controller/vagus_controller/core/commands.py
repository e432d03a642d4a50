"""The commands that operators can give to the controller's core.

A command raises `Refused` with advice on what to do instead, or `KeyError(name)` for an unknown name.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.core import commands_text as text
from vagus_controller.core.engine import Brain
from vagus_controller.core.failover import pauses_text, policy_text
from vagus_controller.core.failover.decision import Candidate
from vagus_controller.core.failover.policy import Decision, Pair
from vagus_controller.core.fleet.pair import pair_named
from vagus_controller.core.moves.plans import in_stages, view_of
from vagus_controller.core.moves.transaction import Plan, Run
from vagus_controller.models.names import same_name
from vagus_controller.models.records import DrillAsk, DrillView, LedgerEntry, PauseView, PlanAsk, PlanView, Refused


class _IsThere(Refused):
    """The pair is already on the requested path."""


class _Choice(Struct):
    """The pairs selected for a plan.

    `steps` are the moves to make. `unfit` maps pairs to the reason why their target path is unsuitable. `skipped`
    explains each pair that was left out.
    """

    steps: list[Decision]
    unfit: dict[Pair, Candidate]
    skipped: list[str]


class Commands:
    def __init__(self, brain: Brain) -> None:
        self._brain = brain

    # --- Moves -------------------------------------------------------------------------------------------------------

    def switchover(
        self, pair: str, path: str, now: float, *, who: str, reason: str, force: bool = False
    ) -> LedgerEntry:
        """Move a pair to `path` and hold it there."""
        self._must_lead()
        if force and not reason.strip():
            raise Refused(text.NEEDS_REASON)
        self._end_drill(who, now)
        known = self._known(pair)
        step = self._step(known, path, reason)
        limitation = self._brain.failover.limitation(self._brain.fleet, known, step.path, now)
        if limitation and not force:
            raise Refused(text.unproven("switchover", limitation))
        if limitation:
            step = _forced(step, limitation)
        return self._by_hand(step, now, who, force=bool(limitation))

    def failback(self, pair: str, now: float, *, who: str, reason: str) -> LedgerEntry:
        """Move a pair back to its primary path."""
        self._must_lead()
        self._end_drill(who, now)
        known = self._known(pair)
        step = self._step(known, "", reason)
        limitation = self._brain.failover.limitation(self._brain.fleet, known, step.path, now)
        if limitation:
            raise Refused(text.unproven("failback", limitation))
        return self._by_hand(step, now, who)

    def approve(self, pair: str, now: float, *, who: str, reason: str) -> LedgerEntry:
        """Carry out the move that is recommended for a pair."""
        self._must_lead()
        self._end_drill(who, now)
        known = self._known(pair)
        waiting = self._brain.failover.waiting(known)
        if waiting is None or waiting.kind != "recommend":
            raise Refused(text.not_recommended(known, waiting))
        self._must_be_free(known)
        limitation = self._brain.failover.limitation(self._brain.fleet, known, waiting.path, now)
        if limitation:
            raise Refused(text.unproven("approve", limitation))
        home = waiting.path == self._brain.fleet.paths_of(known)[0]
        words = text.approved(waiting, reason)
        step = replace(waiting, kind="failback" if home else "failover", reason=words, automatic=False, brief="")
        return self._by_hand(step, now, who)

    def plan(self, ask: PlanAsk, now: float, *, who: str) -> PlanView:
        """Move several pairs in stages, starting with a canary. Pairs on a dead path move at once.

        A dry run only returns the plan.
        """
        self._must_lead()
        if not ask.dry_run:
            self._end_drill(who, now)
        choice = self._choose(ask, now)
        if not choice.steps:
            raise Refused(text.nothing_to_move(ask.path, choice.skipped))
        refusal = None
        busy = self._brain.plans.executor.busy
        if choice.unfit and not ask.force:
            refusal = Refused(text.unfit(choice.unfit, len(choice.steps)))
        elif ask.force and not ask.reason.strip():
            refusal = Refused(text.NEEDS_REASON)
        elif busy:
            refusal = Refused(text.busy(busy))
        steps = [
            _forced(step, choice.unfit[step.pair]) if ask.force and step.pair in choice.unfit else step
            for step in choice.steps
        ]
        failover, fleet = self._brain.failover, self._brain.fleet
        dead = {step.pair for step in steps if failover.links.judge(fleet, step.pair, step.was, now).unusable}
        executor = self._brain.plans.executor
        plan = Plan(
            id=0 if ask.dry_run else executor.new_id(),
            who=who,
            reason=ask.reason or text.ASKED_FOR,
            stages=in_stages(tuple(steps), dead),
            force=ask.force and bool(choice.unfit),
        )
        if ask.dry_run:
            return self._rehearsal(plan, choice, refusal, now)
        if refusal:
            raise refusal
        self._brain.plans.ask(plan, now)
        made = next(view for view in self._brain.plans.views(now) if view.id == plan.id)
        return replace(made, skipped=tuple(choice.skipped))

    def _choose(self, ask: PlanAsk, now: float) -> _Choice:
        named = [self._known(name) for name in ask.pairs]
        choice = _Choice([], {}, [])
        if bool(named) == bool(ask.scope):
            raise Refused(text.NEEDS_PAIRS)
        if ask.target and ask.scope in ("", "fleet"):
            raise Refused(text.needless_target(ask))
        for pair in dict.fromkeys(named or self._covered(ask.scope, ask.target)):
            try:
                step = self._step(pair, ask.path, ask.reason)
            except Refused as refused:
                # A pair that was named explicitly must be movable. Pairs that were selected by scope are skipped if
                # they are not.
                if named and not isinstance(refused, _IsThere):
                    raise
                choice.skipped.append(str(refused))
                continue
            choice.steps.append(step)
            limitation = self._brain.failover.limitation(self._brain.fleet, pair, step.path, now)
            if limitation:
                choice.unfit[pair] = limitation
        return choice

    def _covered(self, scope: str, target: str) -> list[Pair]:
        fleet = self._brain.fleet
        if scope == "fleet":
            return list(fleet.pairs())
        if scope == "node":
            nodes = {target} & fleet.nodes.keys()
        else:
            nodes = {name for name, state in fleet.nodes.items() if same_name(state.site, target) and target}
        if not nodes:
            raise KeyError(target)
        return [pair for pair in fleet.pairs() if not nodes.isdisjoint(pair)]

    def _step(self, pair: Pair, path: str, reason: str) -> Decision:
        """Build the move of a pair to `path`, or to its primary path for "". Raises `Refused` if it cannot be made."""
        brain = self._brain
        paths = brain.fleet.paths_of(pair)
        if not paths or (path and path not in paths):
            raise Refused(text.no_such_path(pair, path, paths))
        self._must_be_free(pair)
        was = brain.failover.intent(brain.fleet, pair).path
        words = reason or text.ASKED_FOR
        if not path:
            if was == paths[0]:
                raise _IsThere(text.is_there(pair, was, failback=True))
            return Decision(kind="failback", pair=pair, path=paths[0], origin="default", reason=words, was=was)
        if was == path:
            raise _IsThere(text.is_there(pair, was, failback=False))
        return Decision(kind="switchover", pair=pair, path=path, origin="operator", reason=words, was=was)

    def _rehearsal(self, plan: Plan, choice: _Choice, refusal: Refused | None, now: float) -> PlanView:
        brain = self._brain
        run = Run(plan, now)
        for step in plan.steps:
            unfit = choice.unfit.get(step.pair)
            reason = policy_text.limitation(unfit) if unfit else ""
            run.states[step.pair] = ("refused" if unfit and not plan.force else "waits", reason)
        nodes = sorted({node for step in plan.steps for node in step.pair})
        silent = [node for node in nodes if brain.silent(node, now)]
        checks = text.checks(len(plan.steps), len(choice.unfit), len(nodes), silent)
        stops = text.stops(silent, refusal)
        view = view_of(run, now)
        return replace(view, state="dry run", checks=checks, stops=stops, skipped=tuple(choice.skipped))

    def _by_hand(self, step: Decision, now: float, who: str, *, force: bool = False) -> LedgerEntry:
        plans = self._brain.plans
        plan = Plan(
            id=plans.executor.new_id(),
            who=who,
            reason=step.reason,
            stages=((step,),),
            urgent=step.urgent,
            force=force,
        )
        entry = plans.ask(plan, now)
        if entry is None:
            state, why = plans.executor.last[0].states[step.pair]
            raise Refused(text.not_moved(step.pair, state, why))
        return entry

    # --- Drills ------------------------------------------------------------------------------------------------------

    def drill(self, ask: DrillAsk, now: float, *, who: str) -> DrillView:
        """Rehearse failover and failback for one pair, a site's pairs or all pairs, one pair at a time."""
        self._must_lead()
        if ask.scope == "pair":
            pairs, what = [self._known(ask.target)], "--".join(self._known(ask.target))
        else:
            pairs = self._covered(ask.scope, ask.target)
            what = f"{ask.scope} {ask.target}" if ask.scope == "site" else "fleet"
        return self._brain.drills.ask(pairs, what, now, who=who, reason=ask.reason, automatic=False)

    def scheduled_drill(self, now: float) -> None:
        """Start the scheduled drill of the whole fleet, if this controller is the leader."""
        if self._brain.leadership.leads:
            self._brain.drills.scheduled(now)

    def _end_drill(self, who: str, now: float) -> None:
        """Interrupt any running drill, because an operator's command takes priority."""
        self._brain.drills.interrupt(text.overruled(who), now)

    # --- Pauses ------------------------------------------------------------------------------------------------------

    def pause(self, scope: str, target: str, now: float, *, who: str, reason: str, for_s: float) -> PauseView:
        """Block automatic moves for the fleet, a site or a node for `for_s` seconds, and stop those in progress."""
        self._must_lead()
        brain = self._brain
        pause = brain.pauses.add(brain.fleet, scope, target, reason, who, for_s, now)
        brain.handover.say_orders(now)
        brain.drills.interrupt(pauses_text.stops_drill(pause), now)
        stopped = pauses_text.stops_plan(pause)
        brain.plans.halt(lambda pair: any(pause.on(brain.fleet, node) for node in pair), stopped, now)
        brain.renew_permits(now)
        brain.outbox.save()
        self._tell(who, "pause", pauses_text.covers(pause), pauses_text.begun(pause, for_s))
        return pause.view(now)

    def resume(self, pause_id: int, now: float, *, who: str) -> None:
        """End a pause, so that automatic moves are allowed again."""
        self._must_lead()
        pause = self._brain.pauses.end(pause_id)
        self._brain.handover.say_orders(now)
        self._brain.outbox.save()
        self._tell(who, "resume", pauses_text.covers(pause), pauses_text.ended(pause))

    def _tell(self, who: str, action: str, subject: str, reason: str) -> None:
        self._brain.outbox.decision(who, action, subject, reason)
        self._brain.outbox.changed()

    # --- Preconditions -----------------------------------------------------------------------------------------------

    def _must_lead(self) -> None:
        if not self._brain.leadership.leads:
            raise Refused(text.not_leading(self._brain.leadership.reason))

    def _must_be_free(self, pair: Pair) -> None:
        plan = self._brain.plans.executor.on_trial(pair)
        if plan is not None:
            raise Refused(text.on_trial(pair, plan.summary))

    def _known(self, name: str) -> Pair:
        pair = pair_named(name)
        if pair is None or not self._brain.fleet.has(pair):
            raise KeyError(name)
        return pair


def _forced(step: Decision, limitation: Candidate) -> Decision:
    return replace(step, reason=text.forced(step, limitation))
