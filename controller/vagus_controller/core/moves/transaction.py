"""Runs every move as a transaction: trial, verification at both ends, then confirmation or rollback.

A plan has stages, a stage has steps, and a step moves one pair from `was` to `path`. All steps of a stage go on trial
together. A trial ends when both ends have verified the path with their own packets, when one end fails to, or when it
times out. If all trials of a stage succeed, the stage is confirmed and the next one begins. Otherwise the stage is
rolled back and the plan stops, so that a problem with the first pair (the canary) affects no other pair. Agents roll
back on their own if no confirmation arrives, but with a longer timeout.

A pair whose old path is dead has nothing to return to. For such a pair, verification by one end is enough, and a failed
service check is only reported. No pair is rolled back onto a dead path while an end reports that the new path works.

Invariants: a pair is in at most one trial; each trial is either confirmed or rolled back within `LAST_WORD_S`; no stage
goes on trial before the earlier stages are confirmed.

A drill consists of two plans. The "out" trial is watched for `HOLD_S` and then sent back instead of confirmed. The
"back" trial tests the original path.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, Protocol

from msgspec import Struct

from vagus_controller.core.failover.decision import PlanSummary
from vagus_controller.core.failover.policy import Decision, Pair
from vagus_controller.core.moves import plans_text as text
from vagus_controller.core.moves.assignments import Term
from vagus_controller.core.moves.facts import Answer, EndState, Failed, Outcome, Tolerated, Unreachable, Verified
from vagus_protocol.messages import Observed, ObservedState

# Trial timeout in seconds. It is shorter than the agents' own, so that they learn the result before they give up.
PATIENCE_S: Final = 5.0
# Trial timeout when the old path is dead and neither end has answered. It outlasts the agents' own timeout.
LAST_WORD_S: Final = 12.0
# A drill stays on the standby for `HOLD_S` after verification, which is longer than the agents measure.
# `LONGEST_DRILL_S` caps the whole leg, so that the agents are sent back before they roll back on their own.
HOLD_S: Final = 5.0
LONGEST_DRILL_S: Final = 8.0
# The number of finished plans to keep. Urgent plans are counted separately, because a major outage creates hundreds.
_PLANS_KEPT: Final = 30
# Seconds that an inherited plan waits for its preflight checks to pass. After a takeover, the nodes must first report
# and the controller must confirm its own connection.
TAKE_UP_S: Final = 30.0

StepState = Literal["waits", "on trial", "confirmed", "rolled back", "refused", "not begun", "taken out"]


class Plan(Struct, frozen=True, kw_only=True):
    """A sequence of stages that move pairs, and who requested it.

    `urgent` plans skip the preflight checks, because the old path is unusable or the traffic is moving anyway. `force`
    means that an operator overrides those checks. `resumed` is true if the plan began under an earlier epoch, and
    `before` counts the pairs that it moved then. `drill` names the leg if the plan is part of a drill.
    """

    id: int
    who: str
    reason: str
    stages: tuple[tuple[Decision, ...], ...]
    urgent: bool = False
    force: bool = False
    resumed: bool = False
    before: int = 0
    drill: Literal["", "out", "back"] = ""

    @property
    def steps(self) -> tuple[Decision, ...]:
        return tuple(step for stage in self.stages for step in stage)

    @property
    def count(self) -> int:
        """The total number of pairs, including those moved before the plan was resumed."""
        return self.before + len(self.steps)

    @property
    def automatic(self) -> bool:
        return self.steps[0].automatic

    @property
    def summary(self) -> PlanSummary:
        steps = self.steps
        kinds, paths = frozenset(step.kind for step in steps), frozenset(step.path for step in steps)
        return PlanSummary(kinds, paths, steps[0].pair, self.count)


class Try(Struct, frozen=True):
    """Action: put the steps on trial, send them to both ends, then call `Executor.told`."""

    plan: Plan
    steps: tuple[Decision, ...]


class Confirm(Struct, frozen=True):
    """Action: confirm the step.

    `outcome` describes the result. For a drill, `gap_s` is the longest traffic gap that either end measured.
    """

    plan: Plan
    step: Decision
    outcome: str
    gap_s: float | None = None


class SendBack(Struct, frozen=True):
    """Action: return the pair to its original path after a drill's outward leg succeeded."""

    plan: Plan
    step: Decision
    outcome: str
    gap_s: float | None


class RollBack(Struct, frozen=True):
    """Action: return the pair to its previous path.

    `failed` is true if this step itself failed, and false if another step in its stage did.
    """

    plan: Plan
    step: Decision
    reason: str
    failed: bool


class Refuse(Struct, frozen=True):
    """Action: record that the step failed its preflight check and will not start."""

    plan: Plan
    step: Decision
    reason: str


class Finished(Struct, frozen=True):
    """Action: record the end of the plan. `stopped` is why it ended early, or "" if it completed."""

    plan: Plan
    stopped: str


Action = Try | Confirm | SendBack | RollBack | Refuse | Finished


class Checks(Protocol):
    """The questions that the executor asks about the fleet's current state."""

    def preflight(self, plan: Plan, step: Decision, now: float) -> str:
        """Return a sentence that explains why the step must not start now, or "" if it may."""

    def dead(self, plan: Plan, step: Decision, now: float) -> bool:
        """Return whether the path that the step leaves is dead."""

    def silent(self, node: str, now: float) -> bool:
        """Return whether the node has no fresh report, so that a trial should not wait for its answer."""


@dataclass(slots=True)
class _End:
    """The status of one end of a trial.

    `waited` is true if the trial expects this end to answer. `term` is the (epoch, generation) from which its answers
    count, or None if the trial could not be sent to it.
    """

    node: str
    peer: str
    waited: bool
    term: Term | None = None
    state: EndState = ""
    reason: str = ""
    failed_checks: tuple[str, ...] = ()
    at: float = 0.0
    gap_s: float | None = None

    @property
    def good(self) -> bool:
        return self.state == "verified" and not self.failed_checks

    @property
    def failed(self) -> bool:
        return self.state in ("failed", "reverted", "refused")

    @property
    def settled(self) -> bool:
        return self.state == "verified" or self.failed

    def hear(self, observed: Observed, path: str, now: float) -> None:
        if self.term is None:
            return
        found = observed.verifications.get(self.peer)
        if found is not None and found.path == path and (found.epoch, found.generation) >= self.term:
            if found.state == "verified" and self.state != "verified":
                self.at = now
            if found.state == "pending":
                self.state, self.reason = "under way", found.reason
            elif found.state == "verified":
                self.state, self.reason, self.failed_checks = "verified", found.reason, found.failed_checks
                self.gap_s = found.gap_s
            else:
                self.state, self.reason = "reverted" if found.state == "reverted" else "failed", found.reason
        elif observed.state is ObservedState.REFUSED and _refused(observed) >= self.term:
            self.state, self.reason = "refused", observed.reason
        elif found is None and (observed.epoch, observed.generation) >= self.term:
            if observed.state is ObservedState.FAILED:
                self.state, self.reason = "failed", observed.reason
            elif observed.paths.get(self.peer) == path:
                self.state, self.reason = "applied", ""


@dataclass(slots=True)
class _Trial:
    """One pair's trial. `began` is when it was sent, and `since` is when its timeout last started."""

    step: Decision
    ends: tuple[_End, ...]
    began: float
    since: float

    @property
    def gap_s(self) -> float | None:
        """The longest traffic gap that either end measured, or None if an end has no measurement."""
        gaps = [end.gap_s for end in self.ends]
        return None if None in gaps else max(gap for gap in gaps if gap is not None)


@dataclass(slots=True)
class Run:
    """The progress of a running or recently finished plan: its current stage and the state of each pair.

    `open` holds the trials that have not succeeded yet. `halt` is the reason why no further stage may begin.
    `patient_since` is the last time that the controller could not receive messages.
    """

    plan: Plan
    started: float
    stage: int = -1
    trials: dict[Pair, _Trial] = field(default_factory=dict)
    open: set[Pair] = field(default_factory=set)
    states: dict[Pair, tuple[StepState, str]] = field(default_factory=dict)
    over: bool = False
    stopped: str = ""
    halt: str = ""
    patient_since: float = 0.0

    @property
    def done(self) -> int:
        """The number of pairs that the plan has moved."""
        return self.plan.before + sum(state == "confirmed" for state, _ in self.states.values())


class Executor:
    def __init__(self, checks: Checks) -> None:
        self._checks = checks
        self._runs: dict[int, Run] = {}
        # The running non-urgent plans. They are indexed separately, because there may be thousands of urgent ones.
        self._careful: dict[int, Run] = {}
        self._over: deque[Run] = deque(maxlen=_PLANS_KEPT)
        self._over_urgent: deque[Run] = deque(maxlen=_PLANS_KEPT)
        self._by_pair: dict[Pair, Run] = {}
        # node → the pairs on trial that include this node
        self._by_node: dict[str, dict[Pair, Run]] = {}
        self._next_id = 1

    def new_id(self) -> int:
        self._next_id += 1
        return self._next_id - 1

    @property
    def running(self) -> list[Run]:
        return list(self._runs.values())

    @property
    def last(self) -> list[Run]:
        """The recently finished plans, newest first."""
        return sorted((*self._over, *self._over_urgent), key=lambda run: -run.plan.id)

    @property
    def busy(self) -> PlanSummary | None:
        """A summary of the running non-urgent plan, or None."""
        return next((run.plan.summary for run in self._careful.values()), None)

    @property
    def planned(self) -> frozenset[Pair]:
        """The pairs that are waiting in a later stage of a plan."""
        return frozenset(
            pair for run in self._careful.values() for pair, (state, _) in run.states.items() if state == "waits"
        )

    @property
    def many(self) -> Run | None:
        """The running non-urgent plan with several pairs, or None. There is at most one."""
        return next((run for run in self._careful.values() if run.plan.count > 1), None)

    def on_trial(self, pair: Pair) -> Plan | None:
        """Return the plan in which the pair is on trial, or None."""
        run = self._by_pair.get(pair)
        return run.plan if run is not None and pair in run.trials else None

    # --- inputs ------------------------------------------------------------------------------------------------------

    def start(self, plan: Plan, now: float) -> list[Action]:
        """Start the plan's first stage.

        Raise `ValueError` if one of its pairs is on trial. A pair that is waiting in another plan is removed from that
        plan.
        """
        for step in plan.steps:
            if self.on_trial(step.pair) is not None:
                raise ValueError(f"{step.pair} is on trial already")
            self.drop(step.pair)
        run = self._runs[plan.id] = Run(plan, now)
        if not plan.urgent:
            self._careful[plan.id] = run
        for step in plan.steps:
            run.states[step.pair] = ("waits", "")
            self._by_pair[step.pair] = run
        return self._go_on(run, now)

    def told(self, pair: Pair, terms: Mapping[str, Term | None]) -> None:
        """Record the (epoch, generation) under which each end was sent the trial; None if it could not be sent."""
        run = self._by_pair[pair]
        for end in run.trials[pair].ends:
            end.term = terms.get(end.node)

    def observed(self, observed: Observed, now: float) -> list[Action]:
        """Apply a node's `Observed` message to its trials, and return the resulting actions."""
        heard = self._by_node.get(observed.node)
        if not heard:
            return []
        ripe: dict[int, Run] = {}
        for pair, run in heard.items():
            trial = run.trials[pair]
            for end in trial.ends:
                if end.node == observed.node:
                    end.hear(observed, trial.step.path, now)
            outcome = self._outcome(run.plan, trial, now)
            if isinstance(outcome, Verified | Tolerated):
                run.open.discard(pair)
            else:
                run.open.add(pair)
            if isinstance(outcome, Failed | Unreachable) or not run.open:
                ripe[run.plan.id] = run
        return [action for run in ripe.values() for action in self._judge(run, now)]

    def tick(self, now: float) -> list[Action]:
        return [action for run in self.running for action in self._judge(run, now)]

    def drop(self, pair: Pair) -> None:
        """Remove a pair from its plan if it is still waiting for its stage."""
        run = self._by_pair.get(pair)
        if run is not None and pair not in run.trials:
            run.states[pair] = ("taken out", text.MOVED_OTHERWISE)
            del self._by_pair[pair]

    def halt(self, covers: Callable[[Pair], bool], reason: str, now: float) -> list[Action]:
        """Stop each plan before its next stage if `covers` matches a waiting pair. Running trials still finish."""
        actions: list[Action] = []
        for run in list(self._careful.values()):
            if any(state == "waits" and covers(pair) for pair, (state, _) in run.states.items()):
                run.halt = reason
                if not run.trials:
                    actions += self._go_on(run, now)
        return actions

    def cancel(self, pair: Pair, reason: str, now: float) -> list[Action]:
        """Cancel a pair's trial and stop its plan.

        The pair is rolled back, unless its old path is dead and an end has verified the new one.
        """
        run = self._by_pair[pair]
        trial = run.trials[pair]
        action: Action
        if any(end.good for end in trial.ends) and self._checks.dead(run.plan, trial.step, now):
            action = self._confirm(run, trial, text.no_way_back(trial.step, reason))
        else:
            action = self._roll_back(run, trial, reason, failed=False)
        return [action, self._finish(run, reason)]

    def lost(self, pair: Pair, reason: str, now: float) -> list[Action]:
        """Fail a trial at once because both ends report its path as dead, without waiting for its timeout."""
        run = self._by_pair[pair]
        for end in run.trials[pair].ends:
            end.state, end.reason = "failed", reason
        return self._judge(run, now)

    def be_patient(self, now: float) -> None:
        """Restart the timeout of every trial, because the controller could not receive answers for a while."""
        for run in self._runs.values():
            run.patient_since = now
            for trial in run.trials.values():
                trial.since = now

    def abandon(self, reason: str) -> list[Action]:
        """Finish all plans without confirming or rolling back their trials, because another controller now leads."""
        finished: list[Action] = []
        for run in self.running:
            run.trials.clear()
            finished.append(self._finish(run, reason))
        self._by_node.clear()
        return finished

    # --- internals ---------------------------------------------------------------------------------------------------

    def _go_on(self, run: Run, now: float) -> list[Action]:
        """Start the plan's next stage, or finish the plan.

        A resumed plan waits up to `TAKE_UP_S` for its preflight checks to pass.
        """
        plan = run.plan
        while (run.stage + 1) < len(plan.stages):
            steps = tuple(step for step in plan.stages[run.stage + 1] if run.states[step.pair][0] == "waits")
            if steps and run.halt:
                return [self._finish(run, text.stopped("before", run.stage + 2, run.halt))]
            if not (plan.urgent or plan.force):
                found = ((step, why) for step in steps if (why := self._checks.preflight(plan, step, now)))
                first = next(found, None)
                if first is not None and plan.resumed and now - max(run.started, run.patient_since) < TAKE_UP_S:
                    return []
                if first is not None:
                    refused = [first, *found]
                    for step, why in refused:
                        run.states[step.pair] = ("refused", why)
                    step, why = first
                    stopped = text.stopped("before", run.stage + 2, why, step.pair)
                    return [*(Refuse(plan, step, why) for step, why in refused), self._finish(run, stopped)]
            run.stage += 1
            if steps:
                for step in steps:
                    self._put_on_trial(run, step, now)
                return [Try(plan, steps)]
        return [self._finish(run, "")]

    def _put_on_trial(self, run: Run, step: Decision, now: float) -> None:
        waited = [not self._checks.silent(node, now) for node in step.pair]
        if not any(waited) or run.plan.resumed:
            waited = [True, True]
        a, b = step.pair
        run.trials[step.pair] = _Trial(step, (_End(a, b, waited[0]), _End(b, a, waited[1])), now, now)
        run.states[step.pair] = ("on trial", "")
        run.open.add(step.pair)
        for node in step.pair:
            self._by_node.setdefault(node, {})[step.pair] = run

    def _judge(self, run: Run, now: float) -> list[Action]:
        """Confirm the stage once all its trials succeed, or roll it back as soon as one fails."""
        if not run.trials:
            return self._go_on(run, now)
        outcomes = [(trial, self._outcome(run.plan, trial, now)) for trial in run.trials.values()]
        over = [(trial, outcome) for trial, outcome in outcomes if outcome is not None]
        bad = [(trial.step, outcome) for trial, outcome in over if isinstance(outcome, Failed | Unreachable)]
        if not bad:
            if len(over) < len(outcomes):
                return []
            confirmed = [self._succeed(run, trial, text.outcome(trial.step, outcome), now) for trial, outcome in over]
            return [*confirmed, *self._go_on(run, now)]
        actions: list[Action] = []
        first, failure = bad[0]
        for trial, outcome in outcomes:
            if isinstance(outcome, Failed | Unreachable):
                actions.append(self._roll_back(run, trial, text.outcome(trial.step, outcome), failed=True))
            elif any(end.good for end in trial.ends) and self._checks.dead(run.plan, trial.step, now):
                actions.append(self._confirm(run, trial, text.outcome(trial.step, outcome)))
            else:
                actions.append(self._roll_back(run, trial, text.along_with(first, failure), failed=False))
        stopped = text.stopped("in", run.stage + 1, text.outcome(first, failure), first.pair)
        return [*actions, self._finish(run, stopped)]

    def _outcome(self, plan: Plan, trial: _Trial, now: float) -> Outcome | None:
        """Return the trial's outcome, or None while it is still running."""
        step, lasted = trial.step, now - trial.since
        ends = [end for end in trial.ends if end.term is not None]
        if not ends:
            return Unreachable(step.pair)
        waited = [end for end in ends if end.waited or end.settled]
        failed = [end for end in waited if end.failed]
        open_ = [end for end in waited if not end.settled]
        if waited and all(end.good for end in waited):
            if plan.drill and _to_watch(plan, trial, waited, now):
                return None
            return Verified(tuple(end.node for end in waited), max(end.at for end in waited) - trial.began)
        over = lasted >= PATIENCE_S
        wrong = failed or any(end.failed_checks for end in waited)
        if not (over or wrong):
            return None
        wanting = (end for end in trial.ends if not end.good and (end.state or end.waited))
        failure = Failed(tuple(Answer(end.node, end.state, end.reason, end.failed_checks) for end in wanting), lasted)
        if not self._checks.dead(plan, step, now):
            return failure
        if open_ and not over:
            return None
        if any(end.state in ("verified", "applied") for end in ends):
            return Tolerated(failure, now - trial.began)
        if not failed and lasted < LAST_WORD_S:
            return None
        return failure

    def _succeed(self, run: Run, trial: _Trial, outcome: str, now: float) -> Action:
        if run.plan.drill != "out":
            return self._confirm(run, trial, outcome)
        if self._checks.dead(run.plan, trial.step, now):
            return self._confirm(run, trial, text.no_way_back(trial.step))
        self._end_trial(run, trial, "rolled back", outcome)
        return SendBack(run.plan, trial.step, outcome, trial.gap_s)

    def _confirm(self, run: Run, trial: _Trial, outcome: str) -> Action:
        self._end_trial(run, trial, "confirmed", outcome)
        return Confirm(run.plan, trial.step, outcome, trial.gap_s)

    def _roll_back(self, run: Run, trial: _Trial, reason: str, *, failed: bool) -> Action:
        self._end_trial(run, trial, "rolled back", reason)
        return RollBack(run.plan, trial.step, reason, failed)

    def _end_trial(self, run: Run, trial: _Trial, state: StepState, words: str) -> None:
        pair = trial.step.pair
        run.states[pair] = (state, words)
        del run.trials[pair]
        run.open.discard(pair)
        del self._by_pair[pair]
        for node in pair:
            mine = self._by_node[node]
            del mine[pair]
            if not mine:
                del self._by_node[node]

    def _finish(self, run: Run, stopped: str) -> Action:
        run.over, run.stopped = True, stopped
        for pair, (state, _) in run.states.items():
            if state in ("waits", "on trial"):
                run.states[pair] = ("not begun", "") if state == "waits" else (state, stopped)
            if self._by_pair.get(pair) is run:
                del self._by_pair[pair]
        del self._runs[run.plan.id]
        self._careful.pop(run.plan.id, None)
        (self._over_urgent if run.plan.urgent else self._over).appendleft(run)
        return Finished(run.plan, stopped)


def _refused(observed: Observed) -> Term:
    return observed.refused_epoch, observed.refused_generation


def _to_watch(plan: Plan, trial: _Trial, waited: list[_End], now: float) -> bool:
    """Return whether a drill's verified trial must continue so that the ends can finish measuring."""
    if plan.drill == "back":
        return trial.gap_s is None and now - trial.since < PATIENCE_S
    return now < min(max(end.at for end in waited) + HOLD_S, trial.began + LONGEST_DRILL_S)
