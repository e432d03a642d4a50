"""Runs drills. A drill rehearses a failover: it moves a pair to its standby path and back.

A drill handles one pair at a time, with two moves. The "out" move takes the pair to the standby path, where both nodes
verify the path and then watch it for a few seconds. The "back" move returns the pair to the primary path. Both moves
measure how long traffic is interrupted.

The controller confirms only the "back" move. If the controller dies during a drill, the agents therefore return to the
primary path by themselves. Any problem ends the drill and sends the pair back at once. The exception is a primary path
that has died during the drill: the pair then stays on the standby path.

`start` is called when an operator requests a drill. `tick` is called at regular intervals. `watch` is called whenever
the fleet's state may have changed. `Plans` calls `on_action` for every action in a drill's plan.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final, Literal

from msgspec.structs import replace

from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.failover.decision import Decision, Situation
from vagus_controller.core.failover.early_return import drops_on, is_certain
from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.policy import FailoverPolicy, Pair
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.unprotected import UnprotectedAt, open_sessions
from vagus_controller.core.moves import drills_text as text
from vagus_controller.core.moves.facts import (
    Blind,
    DrillBlocker,
    DroppingStandby,
    OnBackup,
    OnePath,
    OpenSessions,
    OtherDrill,
    Unfit,
    UnhealthyNodes,
    Unproven,
    WeakQuorum,
)
from vagus_controller.core.moves.plans import UNDER_WAY, Plans
from vagus_controller.core.moves.plans_text import DEFAULT_REASON
from vagus_controller.core.moves.transaction import Action, Confirm, Finished, MovePlan, Refuse, RollBack, SendBack
from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import DrillPairView, DrillView, LastDrill, LedgerEntry, Refused, Severity
from vagus_protocol.messages import DrillOrder, Origin

_MAX_DRILLS: Final = 20
# The saved state is rewritten often, so it holds older drills only up to this many pairs in all.
_MAX_SAVED_PAIRS: Final = 500
# A drill waits at most this many seconds for sleeping pairs to wake up. The move back would fail during a handshake.
_WAKE_S: Final = 25.0
_BAD: Final = (Severity.WARNING, Severity.CRITICAL)

PairState = Literal["waits", "out", "back", "ok", "aborted", "skipped", "not begun"]


@dataclass(slots=True)
class _PairProgress:
    """The progress of one pair in a drill (a rehearsed failover).

    `origin` records who chose the pair's path before the drill.
    """

    path: str = ""
    primary: str = ""
    origin: Origin = "default"
    state: PairState = "waits"
    reason: str = ""
    gap_s: float | None = None
    gap_back_s: float | None = None
    entry: LedgerEntry | None = None
    # True if the two nodes could not verify the standby path.
    unfit: bool = False
    # A problem seen on the primary path while the pair's traffic was on the standby.
    primary_problem: LinkStatus | None = None
    # The connections that were open when the pair moved and that tailscaled itself handles, such as Tailscale SSH. The
    # move resets these connections.
    sessions: Sequence[UnprotectedAt] = ()


@dataclass(slots=True)
class _DrillRun:
    id: int
    who: str
    subject: str
    reason: str
    automatic: bool
    started_at: float
    at: float
    pairs: dict[Pair, _PairProgress] = field(default_factory=dict)
    entry: LedgerEntry | None = None
    outcome: str = ""
    finished: bool = False
    # False if `reason` is only the placeholder for a missing reason.
    has_reason: bool = True

    @property
    def current(self) -> Pair | None:
        return next((pair for pair, progress in self.pairs.items() if progress.state in ("out", "back")), None)


class Drills:
    """Starts and supervises drills, and keeps their results.

    `situation(now)` returns the detectors' current verdicts, and `liveness` holds each node's liveness verdict. `last`
    holds the result of each pair's latest drill.
    """

    def __init__(
        self,
        fleet: Fleet,
        failover: FailoverPolicy,
        plans: Plans,
        pauses: Pauses,
        outbox: Outbox,
        situation: Callable[[float], Situation],
        liveness: LivenessDetector,
    ) -> None:
        self.last: dict[Pair, LastDrill] = {}
        self._fleet = fleet
        self._failover = failover
        self._plans = plans
        self._pauses = pauses
        self._outbox = outbox
        self._situation = situation
        self._liveness = liveness
        self._drills: deque[_DrillRun] = deque(maxlen=_MAX_DRILLS)
        # The drills from before this run of the controller, newest first. Their ages are those at `_restored_at`.
        self._restored: list[DrillView] = []
        self._restored_at = 0.0
        self._next_id = 1
        plans.on_drill = self.on_action

    # --- starting a drill --------------------------------------------------------------------------------------------

    def start(
        self, pairs: Sequence[Pair], subject: str, now: float, *, who: str, reason: str, automatic: bool
    ) -> DrillView:
        """Start a drill of `pairs`, in the given order.

        Raise `Refused` if no drill may run now, or if none of the pairs can be drilled.
        """
        refusal = self._refusal(now)
        if refusal:
            raise Refused(text.refused(refusal))
        # Monitored pairs have no failover to rehearse. If no other pair is left, they explain the refusal.
        pairs = [pair for pair in pairs if not monitoring.covers_pair(self._fleet, pair)] or pairs
        unfit = {pair: skip_reason for pair in pairs if (skip_reason := self._skip_reason(pair, automatic, now))}
        if len(unfit) == len(pairs):
            raise Refused(text.refused(unfit))
        wall = self._situation(now).wall
        drill = _DrillRun(self._next_id, who, subject, reason or DEFAULT_REASON, automatic, now, wall or 0.0)
        drill.has_reason = bool(reason)
        self._next_id += 1
        drill.pairs = {pair: _PairProgress() for pair in pairs}
        self._drills.appendleft(drill)
        if len(pairs) > 1:
            message = text.series(len(pairs), drill.reason)
            drill.entry = self._outbox.decision(who, "drill", subject, message, outcome=UNDER_WAY)
        self._advance(drill, now)
        return self._view(drill, now)

    def tick(self, now: float) -> None:
        drill = self._running
        if drill is not None and drill.current is None:
            self._advance(drill, now)

    def start_scheduled(self, now: float) -> None:
        """Start a scheduled drill of the whole fleet, or record in the ledger why it was skipped."""
        try:
            self.start(self._fleet.pairs(), "fleet", now, who="schedule", reason=text.DUE, automatic=True)
        except Refused as refused:
            self._outbox.decision("schedule", "refuse", "fleet", text.skipped(refused), outcome="")

    @property
    def unfinished_pairs(self) -> set[Pair]:
        """The pairs that the running drill has yet to finish, and which must therefore be awake."""
        pairs = self._running.pairs if self._running is not None else {}
        return {pair for pair, progress in pairs.items() if progress.state in ("waits", "out", "back")}

    @property
    def _running(self) -> _DrillRun | None:
        drill = self._drills[0] if self._drills else None
        return drill if drill is not None and not drill.finished else None

    def _advance(self, drill: _DrillRun, now: float) -> None:
        """Start the drill of the next suitable pair. If no pair is left, finish the drill."""
        for pair, progress in drill.pairs.items():
            if progress.state != "waits":
                continue
            refusal = self._refusal(now, drill)
            if refusal:
                self._finish(drill, text.stopped(text.describe(refusal), ("before", pair)))
                return
            skip_reason = self._skip_reason(pair, drill.automatic, now)
            if not skip_reason and self._is_asleep(pair) and now - drill.started_at < _WAKE_S:
                return
            if not skip_reason:
                self._start_pair(drill, pair, progress, now)
                return
            progress.state, progress.reason = "skipped", text.describe(skip_reason)
        self._finish(drill, "")

    def _is_asleep(self, pair: Pair) -> bool:
        ends = (self._fleet.link(*end, path) for path in self._fleet.paths_of(pair) for end in (pair, pair[::-1]))
        return any(seen is not None and seen.link.asleep for seen in ends)

    def _start_pair(self, drill: _DrillRun, pair: Pair, progress: _PairProgress, now: float) -> None:
        intent = self._failover.intent(self._fleet, pair)
        progress.primary, progress.path, progress.origin = intent.path, self._standby(pair, now), intent.origin
        progress.state, progress.sessions = "out", open_sessions(self._fleet, pair)
        name = "--".join(pair)
        reason, assigned = text.way_out(progress.path, drill.reason if drill.has_reason else "")
        progress.entry = self._outbox.decision(drill.who, "drill", name, reason, outcome=UNDER_WAY)
        step = Decision(
            kind="drill", pair=pair, path=progress.path, origin="auto", reason=assigned, was=progress.primary
        )
        executor = self._plans.executor
        plan = MovePlan(id=executor.new_id(), who=drill.who, reason=drill.reason, stages=((step,),), drill="out")
        self._plans.start_drill(plan, now)

    # --- preconditions -----------------------------------------------------------------------------------------------

    def _refusal(self, now: float, drill: _DrillRun | None = None) -> DrillBlocker | None:
        """Return why no drill may run now, or None.

        `drill` is the drill that is being checked, if it has already started. It does not count as another running
        drill.
        """
        active = self._running
        if active is not None and active is not drill:
            return OtherDrill(active.id, active.subject)
        running = self._plans.executor.running
        if running:
            return running[0].plan.summary
        return self._fleet_problem(now)

    def _fleet_problem(self, now: float, drilled: Pair | None = None) -> DrillBlocker | None:
        """Return a problem that makes it unsafe to rehearse a failover, or None. The pair under test is ignored."""
        situation = self._situation(now)
        controller, quorum = situation.controller, situation.quorum
        if controller.state != "connected":
            return Blind(controller)
        if quorum.state not in ("none", "healthy"):
            return WeakQuorum(quorum)
        if self._pauses.active:
            return self._pauses.active[0]
        # A monitored node neither moves nor relays traffic. Among hundreds of them, one is always switched off.
        bad = {
            node: verdict
            for node, verdict in self._liveness.verdicts.items()
            if verdict.severity in _BAD and not monitoring.covers_node(self._fleet, node)
        }
        if bad:
            return UnhealthyNodes(bad)
        displaced = [pair for pair in self._displaced_pairs() if pair != drilled]
        return OnBackup(displaced) if displaced else None

    def _displaced_pairs(self) -> list[Pair]:
        """Return the pairs that are off their primary path, were moved by an agent, or cannot fail over."""
        pairs = {pair for pair in self._failover.stuck() if not monitoring.covers_pair(self._fleet, pair)}
        for pair, intent in self._failover.intents.items():
            paths = self._fleet.paths_of(pair)
            if paths and intent.path != paths[0]:
                pairs.add(pair)
        for name, state in self._fleet.nodes.items():
            if state.observed is not None:
                pairs.update((min(name, peer), max(name, peer)) for peer in state.observed.reflex)
        return sorted(pairs)

    def _skip_reason(self, pair: Pair, automatic: bool, now: float) -> Unfit | None:
        """Return why the pair cannot be drilled now, or None."""
        paths = self._fleet.paths_of(pair)
        if len(paths) < 2:
            return OnePath(pair)
        if automatic:
            guard = self._failover.blocking_guard(self._fleet, self._situation(now), pair, now)
            if guard:
                return guard
            if sessions := open_sessions(self._fleet, pair):
                return OpenSessions(sessions)
            standby = self._standby(pair, now)
            if is_certain(drops := drops_on(self._fleet, pair, standby)):
                return DroppingStandby(standby, drops)
        both = (paths[0], self._standby(pair, now))
        for path in both:
            if unproven := self._failover.limitation(self._fleet, pair, path, now):
                return Unproven(unproven, standby=path != paths[0])
        return self._failing_link(pair, both, now)

    def _standby(self, pair: Pair, now: float) -> str:
        """Return the pair's first standby path that is proven to carry real traffic, or else its first standby path."""
        paths = self._fleet.paths_of(pair)[1:]
        return next((path for path in paths if not self._failover.limitation(self._fleet, pair, path, now)), paths[0])

    def _failing_link(self, pair: Pair, paths: Sequence[str], now: float) -> LinkStatus | None:
        """Return the status of the first failing path in `paths`, or None."""
        links = (self._failover.links.status(self._fleet, pair, path, now) for path in paths)
        return next((link for link in links if link.is_failing), None)

    # --- aborting a drill --------------------------------------------------------------------------------------------

    def watch(self, now: float) -> None:
        """Abort the running drill as soon as a problem appears."""
        drill = self._running
        pair = drill.current if drill is not None else None
        if drill is None or pair is None or self._plans.executor.on_trial(pair) is None:
            return
        progress = drill.pairs[pair]
        primary_problem = self._failing_link(pair, (progress.primary,), now)
        if progress.state == "back":
            if primary_problem:
                self._plans.cancel(pair, text.describe(primary_problem), now)
            return
        standby_problem = self._failing_link(pair, (progress.path,), now)
        if primary_problem and not standby_problem and not primary_problem.unusable:
            # The primary path may be about to fail, so do not send the traffic back yet. The pair cannot stay on the
            # standby path forever, because the drill's move has a timeout.
            progress.primary_problem = primary_problem
            return
        problem = primary_problem or progress.primary_problem or standby_problem or self._fleet_problem(now, pair)
        if problem:
            self._plans.cancel(pair, text.describe(problem), now)

    def interrupt(self, reason: str, now: float) -> None:
        """Abort the running drill, because another decision takes priority."""
        drill = self._running
        if drill is None:
            return
        pair = drill.current
        if pair is not None and self._plans.executor.on_trial(pair) is not None:
            self._plans.cancel(pair, reason, now)
        if not drill.finished:
            self._finish(drill, text.stopped(reason))

    @property
    def order(self) -> DrillOrder | None:
        """The running drill (a rehearsed failover) in the form that is published for the next leader, or None."""
        drill = self._running
        if drill is None:
            return None
        done = sum(progress.state == "ok" for progress in drill.pairs.values())
        pair = "--".join(drill.current or ())
        return DrillOrder(
            who=drill.who, what=drill.subject, reason=drill.reason, pair=pair, count=len(drill.pairs), done=done
        )

    def revert_inherited(self, order: DrillOrder | None, now: float) -> None:
        """Roll back every pair that an earlier leader left in the middle of a drill. Call this on becoming the leader.

        `order` describes the drill that the previous leader was running, if any. That drill is recorded as aborted.
        """
        self.interrupt(text.NEW_TERM, now)
        pairs = {
            pair
            for pair, intent in self._failover.intents.items()
            if intent.trial_from and intent.drill and self._plans.executor.on_trial(pair) is None
        }
        reason = text.ORPHANED
        for pair in sorted(pairs):
            self._failover.roll_back(pair, reason, now, failed=False)
        if order is not None and order.pair:
            a, _, b = order.pair.partition("--")
            pairs.add((a, b))
        for pair in sorted(pairs):
            self._record_result(pair, ok=False, message=reason, gap_s=None, now=now)
            self._outbox.decision(
                order.who if order is not None else "vagus", "drill", "--".join(pair), reason, outcome="aborted"
            )
            self._outbox.event("controller", "drill", "--".join(pair), text.ended("aborted", reason), Severity.WARNING)
        if order is None:
            return
        stopped = text.finished(order.done, order.count, text.CONTROLLER_ENDED)
        if order.count > 1:
            message = text.series(order.count, order.reason)
            self._outbox.decision(order.who, "drill", order.what, message, outcome=stopped)
        wall = self._situation(now).wall
        drill = _DrillRun(self._next_id, order.who, order.what, order.reason, False, now, wall or 0.0)
        self._next_id += 1
        drill.pairs = {pair: _PairProgress(state="aborted", reason=reason) for pair in sorted(pairs)}
        drill.finished, drill.outcome = True, stopped
        self._drills.appendleft(drill)

    # --- results -----------------------------------------------------------------------------------------------------

    def on_action(self, action: Action, now: float) -> list[Action]:
        """Advance the drill after one of its moves has succeeded or failed.

        Return any actions that must follow at once. For example, a successful move to the standby path starts the move
        back.
        """
        drill = self._running
        pair = action.plan.steps[0].pair
        progress = drill.pairs.get(pair) if drill is not None else None
        if drill is None or progress is None or progress.state not in ("out", "back"):
            return []
        if isinstance(action, SendBack):
            progress.gap_s = action.gap_s
            progress.reason = text.leg(action)
            return self._start_return(drill, pair, progress, now)
        if isinstance(action, Confirm) and action.plan.drill == "back":
            progress.gap_back_s = action.gap_s
            progress.reason += text.leg(action)
            self._finish_pair(drill, pair, progress, "ok", now)
        elif isinstance(action, Confirm):
            progress.reason = text.leg(action)
            self._finish_pair(drill, pair, progress, "aborted", now)
        elif isinstance(action, RollBack):
            progress.reason = text.leg(action)
            progress.unfit = progress.state == "out" and action.failed
            self._finish_pair(drill, pair, progress, "aborted", now)
        elif isinstance(action, Refuse) or (isinstance(action, Finished) and action.stopped):
            progress.reason = action.reason if isinstance(action, Refuse) else action.stopped
            self._finish_pair(drill, pair, progress, "aborted", now)
        return []

    def _start_return(self, drill: _DrillRun, pair: Pair, progress: _PairProgress, now: float) -> list[Action]:
        progress.state = "back"
        step = Decision(
            kind="drill",
            pair=pair,
            path=progress.primary,
            origin=progress.origin,
            reason=text.WAY_BACK,
            was=progress.primary,
        )
        executor = self._plans.executor
        # Mark the move back as urgent, so that the usual checks before a move are skipped. Traffic must return to the
        # primary path in any case.
        plan = MovePlan(
            id=executor.new_id(), who=drill.who, reason=drill.reason, stages=((step,),), urgent=True, drill="back"
        )
        return executor.start(plan, now)

    def _finish_pair(
        self, drill: _DrillRun, pair: Pair, progress: _PairProgress, state: Literal["ok", "aborted"], now: float
    ) -> None:
        progress.state = state
        progress.reason += text.sessions_reset(progress.sessions)
        name, message = "--".join(pair), text.result(state, progress.reason)
        gaps = [gap for gap in (progress.gap_s, progress.gap_back_s) if gap is not None]
        gap_s = max(gaps) if state == "ok" and gaps else None
        self._record_result(pair, ok=state == "ok", message=progress.reason, gap_s=gap_s, unfit=progress.unfit, now=now)
        if progress.entry is not None:
            self._outbox.outcome(progress.entry, message)
        severity = Severity.INFO if state == "ok" else Severity.WARNING
        self._outbox.event("controller", "drill", name, text.ended(state, progress.reason), severity)
        if state == "aborted" or len(drill.pairs) == 1:
            self._finish(drill, text.stopped(progress.reason, ("with", pair)) if state == "aborted" else "")
        else:
            self._outbox.save()

    def _record_result(
        self, pair: Pair, *, ok: bool, message: str, gap_s: float | None, now: float, unfit: bool = False
    ) -> None:
        pairs = set(self._fleet.pairs())
        self.last = {other: last for other, last in self.last.items() if other in pairs}
        self.last[pair] = LastDrill(at=self._situation(now).wall or 0.0, ok=ok, words=message, gap_s=gap_s, unfit=unfit)

    def unfit(self) -> dict[Pair, str]:
        """Return the pairs whose standby path failed in the last rehearsed failover, with the reasons.

        A real failover of these pairs would fail too.
        """
        return {pair: last.words for pair, last in self.last.items() if last.unfit and self._fleet.has(pair)}

    def _finish(self, drill: _DrillRun, stopped: str) -> None:
        drill.finished, drill.outcome = True, stopped
        for progress in drill.pairs.values():
            if progress.state == "waits":
                progress.state = "not begun"
        done = sum(progress.state == "ok" for progress in drill.pairs.values())
        if drill.entry is not None:
            self._outbox.outcome(drill.entry, text.finished(done, len(drill.pairs), stopped))
        self._outbox.changed()
        self._outbox.save()

    # --- views -------------------------------------------------------------------------------------------------------

    def views(self, now: float) -> tuple[DrillView, ...]:
        """Return the running drill and the recent ones, newest first."""
        views = [self._view(drill, now) for drill in self._drills]
        wall = self._situation(now).wall if self._restored else None
        for drill in self._restored:
            # Only the wall clock knows for how long the controller was stopped.
            least_age_s = drill.age_s + now - self._restored_at
            views.append(replace(drill, age_s=max(least_age_s, wall - drill.at if wall and drill.at else 0.0)))
        return tuple(views[:_MAX_DRILLS])

    def _view(self, drill: _DrillRun, now: float) -> DrillView:
        state: Literal["under way", "done", "stopped"] = "under way"
        if drill.finished:
            state = "stopped" if drill.outcome else "done"
        return DrillView(
            id=drill.id,
            who=drill.who,
            what=drill.subject,
            reason=drill.reason,
            state=state,
            outcome=drill.outcome,
            at=drill.at,
            age_s=now - drill.started_at,
            pairs=tuple(
                DrillPairView(
                    pair="--".join(pair),
                    path=progress.path,
                    state=progress.state,
                    reason=progress.reason,
                    gap_s=progress.gap_s,
                    gap_back_s=progress.gap_back_s,
                )
                for pair, progress in drill.pairs.items()
            ),
        )

    def shift_time(self, by_s: float, since: float) -> None:
        """Correct the drills' timestamps after the wall clock has jumped by `by_s` seconds.

        Only timestamps at or after `since` change.
        """
        for pair, last in self.last.items():
            if last.at >= since:
                self.last[pair] = replace(last, at=last.at + by_s)
        for drill in self._drills:
            if drill.at >= since:
                drill.at += by_s

    def snapshot(self) -> dict[str, LastDrill]:
        return {"--".join(pair): last for pair, last in self.last.items()}

    def finished(self, now: float) -> tuple[DrillView, ...]:
        """Return the finished drills to save: the newest, and as many older ones as fit."""
        views = [view for view in self.views(now) if view.state != "under way"]
        fitting = sum(total <= _MAX_SAVED_PAIRS for total in accumulate(len(view.pairs) for view in views))
        return tuple(views[: max(fitting, 1)])

    def restore(self, last: dict[Pair, LastDrill], finished: Sequence[DrillView], now: float) -> None:
        self.last = dict(last)
        self._restored, self._restored_at = list(finished), now
        self._next_id = max((drill.id for drill in finished), default=0) + 1
