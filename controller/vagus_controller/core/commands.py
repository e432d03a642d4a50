"""The commands that operators can give to the controller's core.

If a command cannot be carried out, it raises `Refused` with advice on what to do instead. If it is given an unknown
name, it raises `KeyError(name)`.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.core import commands_text as text
from vagus_controller.core.engine import Engine
from vagus_controller.core.failover import pauses_text, policy_text
from vagus_controller.core.failover.decision import Candidate
from vagus_controller.core.failover.policy import Decision, Pair
from vagus_controller.core.fleet.pair import parse_pair
from vagus_controller.core.moves.checks import is_silent
from vagus_controller.core.moves.plans import plan_view, split_into_stages
from vagus_controller.core.moves.plans_text import DEFAULT_REASON
from vagus_controller.core.moves.transaction import MovePlan, PlanRun
from vagus_controller.models.names import same_name
from vagus_controller.models.records import (
    DrillRequest,
    DrillView,
    LedgerEntry,
    PauseView,
    PlanRequest,
    PlanView,
    Refused,
    RestartView,
)


class _AlreadyOnPath(Refused):
    """The pair is already on the requested path."""


class _Selection(Struct):
    """The result of selecting pairs for a command that moves several pairs.

    `steps` lists the moves to make. `unfit` holds the pairs whose target path is unsuitable, each with the reason.
    `skipped` has an explanation for each pair that was left out.
    """

    steps: list[Decision]
    unfit: dict[Pair, Candidate]
    skipped: list[str]
    # Whether a pair was skipped although it is not on the requested path.
    has_blocked: bool = False


class Commands:
    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    # --- Moves -------------------------------------------------------------------------------------------------------

    def switchover(
        self, pair: str, path: str, now: float, *, who: str, reason: str, force: bool = False
    ) -> LedgerEntry:
        """Move a pair to `path`, and hold it there unless that is its primary path."""
        self._require_leader()
        if force and not reason.strip():
            raise Refused(text.NEEDS_REASON)
        self._interrupt_drill(who, now)
        nodes = self._resolve_pair(pair)
        step = self._build_step(nodes, path, reason)
        limitation = self._engine.failover.limitation(self._engine.fleet, nodes, step.path, now)
        if limitation and not force:
            raise Refused(text.unproven("switchover", limitation))
        if limitation:
            step = _mark_forced(step, limitation)
        return self._run_manual_step(step, now, who, force=bool(limitation))

    def failback(self, pair: str, now: float, *, who: str, reason: str) -> LedgerEntry:
        """Move a pair back to its primary path."""
        self._require_leader()
        self._interrupt_drill(who, now)
        nodes = self._resolve_pair(pair)
        step = self._build_step(nodes, "", reason)
        limitation = self._engine.failover.limitation(self._engine.fleet, nodes, step.path, now)
        if limitation:
            raise Refused(text.unproven("failback", limitation))
        return self._run_manual_step(step, now, who)

    def approve(self, pair: str, now: float, *, who: str, reason: str) -> LedgerEntry:
        """Carry out the move that is recommended for a pair."""
        self._require_leader()
        self._interrupt_drill(who, now)
        nodes = self._resolve_pair(pair)
        waiting = self._engine.failover.waiting(nodes)
        if waiting is None or waiting.kind != "recommend":
            raise Refused(text.not_recommended(nodes, waiting))
        self._require_no_trial(nodes)
        limitation = self._engine.failover.limitation(self._engine.fleet, nodes, waiting.path, now)
        if limitation:
            raise Refused(text.unproven("approve", limitation))
        is_primary = waiting.path == self._engine.fleet.paths_of(nodes)[0]
        full_reason = text.approved(waiting, reason)
        step = replace(
            waiting, kind="failback" if is_primary else "failover", reason=full_reason, automatic=False, brief=""
        )
        return self._run_manual_step(step, now, who)

    def plan(self, ask: PlanRequest, now: float, *, who: str) -> PlanView:
        """Move several pairs in stages. One pair moves first, and the others follow if its move succeeds.

        Pairs on a dead path move immediately. A dry run only returns the planned moves.
        """
        self._require_leader()
        if not ask.dry_run:
            self._interrupt_drill(who, now)
        selection = self._select_pairs(ask, now)
        if not (selection.steps or ask.path or selection.has_blocked or self._engine.plans.executor.busy):
            # Failing back is a precaution, for example before uninstalling, so it succeeds if nothing has to move.
            skipped = tuple(selection.skipped)
            return PlanView(id=0, who=who, what="failback", reason=ask.reason, state="done", stages=(), skipped=skipped)
        if not selection.steps:
            raise Refused(text.nothing_to_move(ask.path, selection.skipped))
        refusal = None
        busy = self._engine.plans.executor.busy
        if selection.unfit and not ask.force:
            refusal = Refused(text.unfit(selection.unfit, len(selection.steps)))
        elif ask.force and not ask.reason.strip():
            refusal = Refused(text.NEEDS_REASON)
        elif busy:
            refusal = Refused(text.busy(busy))
        steps = [
            _mark_forced(step, selection.unfit[step.pair]) if ask.force and step.pair in selection.unfit else step
            for step in selection.steps
        ]
        failover, fleet = self._engine.failover, self._engine.fleet
        dead = {step.pair for step in steps if failover.links.status(fleet, step.pair, step.was, now).unusable}
        executor = self._engine.plans.executor
        plan = MovePlan(
            id=0 if ask.dry_run else executor.new_id(),
            who=who,
            reason=ask.reason or DEFAULT_REASON,
            stages=split_into_stages(tuple(steps), dead),
            force=ask.force and bool(selection.unfit),
        )
        if ask.dry_run:
            return self._dry_run(plan, selection, refusal, now)
        if refusal:
            raise refusal
        self._engine.plans.start_manual(plan, now)
        plan_view = next(view for view in self._engine.plans.views(now) if view.id == plan.id)
        return replace(plan_view, skipped=tuple(selection.skipped))

    def _select_pairs(self, ask: PlanRequest, now: float) -> _Selection:
        named = [self._resolve_pair(name) for name in ask.pairs]
        selection = _Selection([], {}, [])
        if bool(named) == bool(ask.scope):
            raise Refused(text.NEEDS_PAIRS)
        if ask.target and ask.scope in ("", "fleet"):
            raise Refused(text.needless_target(ask))
        for pair in dict.fromkeys(named or self._pairs_in_scope(ask.scope, ask.target)):
            try:
                step = self._build_step(pair, ask.path, ask.reason)
            except Refused as refused:
                # Refuse the whole request if a pair that the operator named cannot move. If the pair was only selected
                # as part of a larger scope, such as a site, skip it.
                if named and not isinstance(refused, _AlreadyOnPath):
                    raise
                selection.skipped.append(str(refused))
                selection.has_blocked |= not isinstance(refused, _AlreadyOnPath)
                continue
            selection.steps.append(step)
            limitation = self._engine.failover.limitation(self._engine.fleet, pair, step.path, now)
            if limitation:
                selection.unfit[pair] = limitation
        return selection

    def _pairs_in_scope(self, scope: str, target: str) -> list[Pair]:
        fleet = self._engine.fleet
        if scope == "fleet":
            return list(fleet.pairs())
        if scope == "node":
            nodes = {target} & fleet.nodes.keys()
        else:
            nodes = {name for name, state in fleet.nodes.items() if same_name(state.site, target) and target}
        if not nodes:
            raise KeyError(target)
        return [pair for pair in fleet.pairs() if not nodes.isdisjoint(pair)]

    def _build_step(self, pair: Pair, path: str, reason: str) -> Decision:
        """Build the move of a pair to `path`, or to its primary path if `path` is empty.

        Raises `Refused` if the move is not possible.
        """
        engine = self._engine
        paths = engine.fleet.paths_of(pair)
        if not paths or (path and path not in paths):
            raise Refused(text.no_such_path(pair, path, paths))
        self._require_no_trial(pair)
        intent = engine.failover.intent(engine.fleet, pair)
        current_path, full_reason = intent.path, reason or DEFAULT_REASON
        if path in ("", paths[0]):
            # A move to the primary path never holds the pair there. It also releases a pair that is held there.
            if current_path == paths[0] and intent.origin != "operator":
                raise _AlreadyOnPath(text.already_on_path(pair, current_path))
            return Decision(
                kind="failback", pair=pair, path=paths[0], origin="default", reason=full_reason, was=current_path
            )
        if current_path == path:
            raise _AlreadyOnPath(text.already_on_path(pair, current_path))
        return Decision(
            kind="switchover", pair=pair, path=path, origin="operator", reason=full_reason, was=current_path
        )

    def _dry_run(self, plan: MovePlan, selection: _Selection, refusal: Refused | None, now: float) -> PlanView:
        engine = self._engine
        run = PlanRun(plan, now)
        for step in plan.steps:
            unfit = selection.unfit.get(step.pair)
            reason = policy_text.limitation(unfit) if unfit else ""
            run.states[step.pair] = ("refused" if unfit and not plan.force else "waits", reason)
        nodes = sorted({node for step in plan.steps for node in step.pair})
        silent = [node for node in nodes if is_silent(engine.fleet, node, now)]
        checks = text.checks(len(plan.steps), len(selection.unfit), len(nodes), silent)
        stops = text.stops(refusal)
        view = plan_view(run, now)
        return replace(view, state="dry run", checks=checks, stops=stops, skipped=tuple(selection.skipped))

    def _run_manual_step(self, step: Decision, now: float, who: str, *, force: bool = False) -> LedgerEntry:
        plans = self._engine.plans
        plan = MovePlan(
            id=plans.executor.new_id(),
            who=who,
            reason=step.reason,
            stages=((step,),),
            urgent=step.urgent,
            force=force,
        )
        entry = plans.start_manual(plan, now)
        if entry is None:
            state, reason = plans.executor.recent[0].states[step.pair]
            raise Refused(text.not_moved(step.pair, state, reason))
        return entry

    # --- Drills ------------------------------------------------------------------------------------------------------

    def drill(self, ask: DrillRequest, now: float, *, who: str) -> DrillView:
        """Rehearse failover and failback for one pair, a site's pairs or all pairs, one pair at a time."""
        self._require_leader()
        if ask.scope == "pair":
            pairs, subject = [self._resolve_pair(ask.target)], "--".join(self._resolve_pair(ask.target))
        else:
            pairs = self._pairs_in_scope(ask.scope, ask.target)
            subject = f"{ask.scope} {ask.target}" if ask.scope == "site" else "fleet"
        return self._engine.drills.start(pairs, subject, now, who=who, reason=ask.reason, automatic=False)

    def scheduled_drill(self, now: float) -> None:
        """Start the scheduled drill of the whole fleet, if this controller is the leader."""
        if self._engine.leadership.leads:
            self._engine.drills.start_scheduled(now)

    def _interrupt_drill(self, who: str, now: float) -> None:
        """Interrupt any running drill (a rehearsed failover), because an operator's command takes priority."""
        self._engine.drills.interrupt(text.overruled(who), now)

    # --- Restarts ----------------------------------------------------------------------------------------------------

    def restart_tailscaled(self, node: str, now: float, *, who: str, reason: str) -> RestartView:
        """Order a node to restart its tailscaled. The result follows in `Engine.restarts`."""
        self._require_leader()
        return self._engine.restarts.order(node, who, reason, now)

    # --- Pauses ------------------------------------------------------------------------------------------------------

    def pause(self, scope: str, target: str, now: float, *, who: str, reason: str, for_s: float) -> PauseView:
        """Block automatic moves for the fleet, a site or a node for `for_s` seconds, and stop those in progress."""
        self._require_leader()
        engine = self._engine
        pause = engine.pauses.add(engine.fleet, scope, target, reason, who, for_s, now)
        engine.handover.publish_orders(now)
        engine.drills.interrupt(pauses_text.stops_drill(pause), now)
        stopped = pauses_text.stops_plan(pause)
        engine.plans.halt(lambda pair: any(pause.covers(engine.fleet, node) for node in pair), stopped, now)
        engine.leader.renew_permits(now)
        engine.outbox.save()
        self._record_decision(who, "pause", pauses_text.scope_name(pause), pauses_text.started(pause, for_s))
        return pause.view(now)

    def resume(self, pause_id: int, now: float, *, who: str) -> None:
        """End a pause, so that automatic moves are allowed again."""
        self._require_leader()
        pause = self._engine.pauses.end(pause_id)
        self._engine.handover.publish_orders(now)
        self._engine.outbox.save()
        self._record_decision(who, "resume", pauses_text.scope_name(pause), pauses_text.ended(pause))

    def _record_decision(self, who: str, action: str, subject: str, reason: str) -> None:
        self._engine.outbox.decision(who, action, subject, reason)
        self._engine.outbox.changed()

    # --- Preconditions -----------------------------------------------------------------------------------------------

    def choose_peers(self, now: float, *, every_pair: bool, who: str) -> LedgerEntry:
        """Choose whether the monitored nodes of a large fleet probe every other node, or only a few."""
        self._require_leader()
        engine = self._engine
        engine.rosters.peers.set_every_pair(every_pair=every_pair)
        engine.handover.publish_orders(now)
        engine.outbox.save()
        return engine.outbox.decision(who, "settings", "fleet", text.peers_chosen(every_pair=every_pair))

    def _require_leader(self) -> None:
        if not self._engine.leadership.leads:
            raise Refused(text.not_leading(self._engine.leadership.reason))

    def _require_no_trial(self, pair: Pair) -> None:
        plan = self._engine.plans.executor.on_trial(pair)
        if plan is not None:
            raise Refused(text.on_trial(pair, plan.summary))

    def _resolve_pair(self, name: str) -> Pair:
        pair = parse_pair(name)
        if pair is None or not self._engine.fleet.has(pair):
            raise KeyError(name)
        return pair


def _mark_forced(step: Decision, limitation: Candidate) -> Decision:
    return replace(step, reason=text.forced(step, limitation))
