"""Drills: verified rehearsals of a pair's failover and failback.

A drill handles one pair at a time, in two legs. "Out" is a trial of the standby, which both ends verify and then watch.
"Back" is a trial of the primary path. Both legs measure the gap in traffic. Only the way back is confirmed, so if the
controller dies during a drill, the agents return on their own. Any sign of trouble ends the drill and sends the pair
back at once, unless its primary path has died in the meantime.

An operator's request calls `ask`, and the clock calls `tick`. `watch` is called whenever something may have changed,
and `Plans` calls `happened` for every action in a drill's plan.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from msgspec.structs import replace

from vagus_controller.core.commands_text import ASKED_FOR
from vagus_controller.core.detect.link.status import Judgement
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.decision import Decision, Situation
from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.policy import Failover, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.unprotected import UnprotectedAt, open_sessions
from vagus_controller.core.moves import drills_text as text
from vagus_controller.core.moves.facts import (
    Ailing,
    Blind,
    NoDrill,
    OnBackup,
    OnePath,
    OpenSessions,
    OtherDrill,
    Unfit,
    Unproven,
    WeakQuorum,
)
from vagus_controller.core.moves.plans import UNDER_WAY, Plans
from vagus_controller.core.moves.transaction import Action, Confirm, Finished, Plan, Refuse, RollBack, SendBack
from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import DrillPairView, DrillView, LastDrill, LedgerEntry, Refused, Severity
from vagus_protocol.messages import DrillOrder, Origin

_KEPT: Final = 20
_BAD: Final = (Severity.WARNING, Severity.CRITICAL)

PairState = Literal["waits", "out", "back", "ok", "aborted", "skipped", "not begun"]


@dataclass(slots=True)
class _Drilled:
    """The progress of one pair in a drill. `origin` is the origin of the pair's intent before the drill."""

    path: str = ""
    home: str = ""
    origin: Origin = "default"
    state: PairState = "waits"
    reason: str = ""
    gap_s: float | None = None
    gap_back_s: float | None = None
    entry: LedgerEntry | None = None
    # True if the standby failed its trial.
    unfit: bool = False
    # A problem seen on the primary path while the pair's traffic was on the standby.
    doubt: Judgement | None = None
    # The connections inside tailscaled that were open when the pair moved.
    sessions: Sequence[UnprotectedAt] = ()


@dataclass(slots=True)
class _Drill:
    id: int
    who: str
    what: str
    reason: str
    automatic: bool
    began: float
    at: float
    pairs: dict[Pair, _Drilled] = field(default_factory=dict)
    entry: LedgerEntry | None = None
    outcome: str = ""
    over: bool = False

    @property
    def current(self) -> Pair | None:
        return next((pair for pair, each in self.pairs.items() if each.state in ("out", "back")), None)


class Drills:
    """Starts and supervises drills, and keeps their results.

    `situation(now)` returns the detectors' current verdicts, and `alive` holds each node's liveness verdict. `last`
    holds the result of each pair's latest drill.
    """

    def __init__(
        self,
        fleet: Fleet,
        failover: Failover,
        plans: Plans,
        pauses: Pauses,
        outbox: Outbox,
        situation: Callable[[float], Situation],
        alive: Mapping[str, Verdict],
    ) -> None:
        self.last: dict[Pair, LastDrill] = {}
        self._fleet = fleet
        self._failover = failover
        self._plans = plans
        self._pauses = pauses
        self._outbox = outbox
        self._situation = situation
        self._alive = alive
        self._drills: deque[_Drill] = deque(maxlen=_KEPT)
        self._next_id = 1
        plans.on_drill = self.happened

    # --- starting a drill --------------------------------------------------------------------------------------------

    def ask(self, pairs: Sequence[Pair], what: str, now: float, *, who: str, reason: str, automatic: bool) -> DrillView:
        """Start a drill of `pairs`, in the given order.

        Raise `Refused` if no drill may run now, or if none of the pairs can be drilled.
        """
        refusal = self._refusal(now)
        if refusal:
            raise Refused(text.refused(refusal))
        unfit = {pair: why for pair in pairs if (why := self._unfit(pair, automatic, now))}
        if len(unfit) == len(pairs):
            raise Refused(text.refused(unfit))
        wall = self._situation(now).wall
        drill = _Drill(self._next_id, who, what, reason or ASKED_FOR, automatic, now, wall or 0.0)
        self._next_id += 1
        drill.pairs = {pair: _Drilled() for pair in pairs}
        self._drills.appendleft(drill)
        if len(pairs) > 1:
            words = text.series(len(pairs), drill.reason)
            drill.entry = self._outbox.decision(who, "drill", what, words, outcome=UNDER_WAY)
        self._go_on(drill, now)
        return self._view(drill, now)

    def tick(self, now: float) -> None:
        drill = self._under_way
        if drill is not None and drill.current is None:
            self._go_on(drill, now)

    def scheduled(self, now: float) -> None:
        """Start a scheduled drill of the whole fleet, or record in the ledger why it was skipped."""
        try:
            self.ask(self._fleet.pairs(), "fleet", now, who="schedule", reason=text.DUE, automatic=True)
        except Refused as refused:
            self._outbox.decision("schedule", "refuse", "fleet", text.skipped(refused), outcome="")

    @property
    def _under_way(self) -> _Drill | None:
        drill = self._drills[0] if self._drills else None
        return drill if drill is not None and not drill.over else None

    def _go_on(self, drill: _Drill, now: float) -> None:
        """Start the next pair that can be drilled, or finish the drill."""
        for pair, each in drill.pairs.items():
            if each.state != "waits":
                continue
            refusal = self._refusal(now, drill)
            if refusal:
                self._finish(drill, text.stopped(text.describe(refusal), ("before", pair)))
                return
            why = self._unfit(pair, drill.automatic, now)
            if not why:
                self._begin(drill, pair, each, now)
                return
            each.state, each.reason = "skipped", text.describe(why)
        self._finish(drill, "")

    def _begin(self, drill: _Drill, pair: Pair, each: _Drilled, now: float) -> None:
        intent = self._failover.intent(self._fleet, pair)
        each.home, each.path, each.origin = intent.path, self._standby(pair, now), intent.origin
        each.state, each.sessions = "out", open_sessions(self._fleet, pair)
        name = "--".join(pair)
        reason, assigned = text.way_out(each.path, drill.reason)
        each.entry = self._outbox.decision(drill.who, "drill", name, reason, outcome=UNDER_WAY)
        step = Decision(kind="drill", pair=pair, path=each.path, origin="auto", reason=assigned, was=each.home)
        executor = self._plans.executor
        plan = Plan(id=executor.new_id(), who=drill.who, reason=drill.reason, stages=((step,),), drill="out")
        self._plans.drill(plan, now)

    # --- preconditions -----------------------------------------------------------------------------------------------

    def _refusal(self, now: float, drill: _Drill | None = None) -> NoDrill | None:
        """Return why no drill may run now, or None. `drill` is the running drill, which does not block itself."""
        under_way = self._under_way
        if under_way is not None and under_way is not drill:
            return OtherDrill(under_way.id, under_way.what)
        running = self._plans.executor.running
        if running:
            return running[0].plan.summary
        return self._incident(now)

    def _incident(self, now: float, drilled: Pair | None = None) -> NoDrill | None:
        """Return a problem in the fleet that forbids drills, ignoring the pair being drilled, or None."""
        situation = self._situation(now)
        controller, quorum = situation.controller, situation.quorum
        if controller.state != "connected":
            return Blind(controller)
        if quorum.state not in ("none", "healthy"):
            return WeakQuorum(quorum)
        if self._pauses.standing:
            return self._pauses.standing[0]
        bad = {node: each for node, each in self._alive.items() if each.severity in _BAD}
        if bad:
            return Ailing(bad)
        away = [pair for pair in self._away() if pair != drilled]
        return OnBackup(away) if away else None

    def _away(self) -> list[Pair]:
        """Return the pairs that are off their primary path, were moved by an agent, or cannot fail over."""
        found = set(self._failover.stuck())
        for pair, intent in self._failover.intents.items():
            paths = self._fleet.paths_of(pair)
            if paths and intent.path != paths[0]:
                found.add(pair)
        for name, state in self._fleet.nodes.items():
            if state.observed is not None:
                found.update((min(name, peer), max(name, peer)) for peer in state.observed.reflex)
        return sorted(found)

    def _unfit(self, pair: Pair, automatic: bool, now: float) -> Unfit | None:
        """Return why the pair cannot be drilled now, or None."""
        paths = self._fleet.paths_of(pair)
        if len(paths) < 2:
            return OnePath(pair)
        if automatic:
            forbidden = self._failover.forbidden(self._fleet, self._situation(now), pair, now)
            if forbidden:
                return forbidden
            if sessions := open_sessions(self._fleet, pair):
                return OpenSessions(sessions)
        both = (paths[0], self._standby(pair, now))
        for path in both:
            if unproven := self._failover.limitation(self._fleet, pair, path, now):
                return Unproven(unproven, standby=path != paths[0])
        return self._trouble(pair, both, now)

    def _standby(self, pair: Pair, now: float) -> str:
        """Return the pair's first proven standby path, or its first standby if none is proven."""
        paths = self._fleet.paths_of(pair)[1:]
        return next((path for path in paths if not self._failover.limitation(self._fleet, pair, path, now)), paths[0])

    def _trouble(self, pair: Pair, paths: Sequence[str], now: float) -> Judgement | None:
        """Return the judgement of the first failing path in `paths`, or None."""
        links = (self._failover.links.judge(self._fleet, pair, path, now) for path in paths)
        return next((link for link in links if link.is_failing), None)

    # --- aborting a drill --------------------------------------------------------------------------------------------

    def watch(self, now: float) -> None:
        """Abort the running drill at the first sign of trouble."""
        drill = self._under_way
        pair = drill.current if drill is not None else None
        if drill is None or pair is None or self._plans.executor.on_trial(pair) is None:
            return
        each = drill.pairs[pair]
        at_home = self._trouble(pair, (each.home,), now)
        if each.state == "back":
            if at_home:
                self._plans.cancel(pair, text.describe(at_home), now)
            return
        out_there = self._trouble(pair, (each.path,), now)
        if at_home and not out_there and not at_home.unusable:
            # The primary path may be dying, so wait before sending traffic back. The trial's time limit bounds this
            # wait.
            each.doubt = at_home
            return
        why = at_home or each.doubt or out_there or self._incident(now, pair)
        if why:
            self._plans.cancel(pair, text.describe(why), now)

    def interrupt(self, why: str, now: float) -> None:
        """Abort the running drill, because another decision takes priority."""
        drill = self._under_way
        if drill is None:
            return
        pair = drill.current
        if pair is not None and self._plans.executor.on_trial(pair) is not None:
            self._plans.cancel(pair, why, now)
        if not drill.over:
            self._finish(drill, text.stopped(why))

    @property
    def order(self) -> DrillOrder | None:
        """The running drill in the form that is published for the next leader, or None."""
        drill = self._under_way
        if drill is None:
            return None
        done = sum(each.state == "ok" for each in drill.pairs.values())
        pair = "--".join(drill.current or ())
        return DrillOrder(
            who=drill.who, what=drill.what, reason=drill.reason, pair=pair, count=len(drill.pairs), done=done
        )

    def revert_found(self, order: DrillOrder | None, now: float) -> None:
        """At the start of a new term, roll back every pair that any controller left in a drill.

        `order` is the drill that the previous leader published, if any. It is recorded as aborted.
        """
        self.interrupt(text.NEW_TERM, now)
        found = {
            pair
            for pair, intent in self._failover.intents.items()
            if intent.trial_from and intent.drill and self._plans.executor.on_trial(pair) is None
        }
        reason = text.ORPHANED
        for pair in sorted(found):
            self._failover.rolled_back(pair, reason, now, failed=False)
        if order is not None and order.pair:
            a, _, b = order.pair.partition("--")
            found.add((a, b))
        for pair in sorted(found):
            self._remember(pair, ok=False, words=reason, gap_s=None, now=now)
            self._outbox.decision(
                order.who if order is not None else "vagus", "drill", "--".join(pair), reason, outcome="aborted"
            )
            self._outbox.event("controller", "drill", "--".join(pair), text.result("aborted", reason), Severity.WARNING)
        if order is None:
            return
        stopped = text.finished(order.done, order.count, text.CONTROLLER_ENDED)
        if order.count > 1:
            words = text.series(order.count, order.reason)
            self._outbox.decision(order.who, "drill", order.what, words, outcome=stopped)
        wall = self._situation(now).wall
        drill = _Drill(self._next_id, order.who, order.what, order.reason, False, now, wall or 0.0)
        self._next_id += 1
        drill.pairs = {pair: _Drilled(state="aborted", reason=reason) for pair in sorted(found)}
        drill.over, drill.outcome = True, stopped
        self._drills.appendleft(drill)

    # --- results -----------------------------------------------------------------------------------------------------

    def happened(self, action: Action, now: float) -> list[Action]:
        """Handle an action from a drill's plan, and return the actions that must follow immediately."""
        drill = self._under_way
        pair = action.plan.steps[0].pair
        each = drill.pairs.get(pair) if drill is not None else None
        if drill is None or each is None or each.state not in ("out", "back"):
            return []
        if isinstance(action, SendBack):
            each.gap_s = action.gap_s
            each.reason = text.leg(action)
            return self._go_back(drill, pair, each, now)
        if isinstance(action, Confirm) and action.plan.drill == "back":
            each.gap_back_s = action.gap_s
            each.reason += text.leg(action)
            self._end(drill, pair, each, "ok", now)
        elif isinstance(action, Confirm):
            each.reason = text.leg(action)
            self._end(drill, pair, each, "aborted", now)
        elif isinstance(action, RollBack):
            each.reason = text.leg(action)
            each.unfit = each.state == "out" and action.failed
            self._end(drill, pair, each, "aborted", now)
        elif isinstance(action, Refuse) or (isinstance(action, Finished) and action.stopped):
            each.reason = action.reason if isinstance(action, Refuse) else action.stopped
            self._end(drill, pair, each, "aborted", now)
        return []

    def _go_back(self, drill: _Drill, pair: Pair, each: _Drilled, now: float) -> list[Action]:
        each.state = "back"
        step = Decision(
            kind="drill", pair=pair, path=each.home, origin=each.origin, reason=text.WAY_BACK, was=each.home
        )
        executor = self._plans.executor
        # The way back is urgent, because traffic returns to the primary path whatever the checks say.
        plan = Plan(
            id=executor.new_id(), who=drill.who, reason=drill.reason, stages=((step,),), urgent=True, drill="back"
        )
        return executor.start(plan, now)

    def _end(self, drill: _Drill, pair: Pair, each: _Drilled, state: Literal["ok", "aborted"], now: float) -> None:
        each.state = state
        each.reason += text.sessions_reset(each.sessions)
        name, words = "--".join(pair), text.result(state, each.reason)
        gaps = [gap for gap in (each.gap_s, each.gap_back_s) if gap is not None]
        gap_s = max(gaps) if state == "ok" and gaps else None
        self._remember(pair, ok=state == "ok", words=each.reason, gap_s=gap_s, unfit=each.unfit, now=now)
        if each.entry is not None:
            self._outbox.outcome(each.entry, words)
        severity = Severity.INFO if state == "ok" else Severity.WARNING
        self._outbox.event("controller", "drill", name, words, severity)
        if state == "aborted" or len(drill.pairs) == 1:
            self._finish(drill, text.stopped(each.reason, ("with", pair)) if state == "aborted" else "")
        self._outbox.save()

    def _remember(
        self, pair: Pair, *, ok: bool, words: str, gap_s: float | None, now: float, unfit: bool = False
    ) -> None:
        known = set(self._fleet.pairs())
        self.last = {kept: last for kept, last in self.last.items() if kept in known}
        self.last[pair] = LastDrill(at=self._situation(now).wall or 0.0, ok=ok, words=words, gap_s=gap_s, unfit=unfit)

    def unfit(self) -> dict[Pair, str]:
        """Return the pairs whose standby failed its last drill, with the reasons. Their failover would fail too."""
        return {pair: last.words for pair, last in self.last.items() if last.unfit and self._fleet.has(pair)}

    def _finish(self, drill: _Drill, stopped: str) -> None:
        drill.over, drill.outcome = True, stopped
        for each in drill.pairs.values():
            if each.state == "waits":
                each.state = "not begun"
        done = sum(each.state == "ok" for each in drill.pairs.values())
        if drill.entry is not None:
            self._outbox.outcome(drill.entry, text.finished(done, len(drill.pairs), stopped))
        self._outbox.changed()

    # --- views -------------------------------------------------------------------------------------------------------

    def views(self, now: float) -> tuple[DrillView, ...]:
        """Return the running drill and the recent ones, newest first."""
        return tuple(self._view(drill, now) for drill in self._drills)

    def _view(self, drill: _Drill, now: float) -> DrillView:
        state: Literal["under way", "done", "stopped"] = "under way"
        if drill.over:
            state = "stopped" if drill.outcome else "done"
        return DrillView(
            id=drill.id,
            who=drill.who,
            what=drill.what,
            reason=drill.reason,
            state=state,
            outcome=drill.outcome,
            at=drill.at,
            age_s=now - drill.began,
            pairs=tuple(
                DrillPairView(
                    pair="--".join(pair),
                    path=each.path,
                    state=each.state,
                    reason=each.reason,
                    gap_s=each.gap_s,
                    gap_back_s=each.gap_back_s,
                )
                for pair, each in drill.pairs.items()
            ),
        )

    def move(self, by_s: float, since: float) -> None:
        """Shift all timestamps from `since` onwards by `by_s` seconds, after the wall clock was corrected."""
        for pair, last in self.last.items():
            if last.at >= since:
                self.last[pair] = replace(last, at=last.at + by_s)

    def saved(self) -> dict[str, LastDrill]:
        return {"--".join(pair): last for pair, last in self.last.items()}

    def restore(self, last: dict[Pair, LastDrill]) -> None:
        self.last = dict(last)
