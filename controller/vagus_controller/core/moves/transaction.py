"""Runs every move as a transaction: both nodes test the new path, and then the move is confirmed or rolled back.

A plan consists of stages, and a stage consists of steps. A step moves one pair from the path `was` to the path `path`.
The two nodes of a pair are its "ends". A "trial" is the time in which both ends use the new path and verify it with
their own packets. A trial is over when both ends have verified the path, when one end reports a failure, or when the
trial times out.

The trials of one stage start together, but each pair is confirmed or rolled back by its own result. If a trial fails,
the plan stops when the stage is over. A problem with the first pair (the canary) therefore affects no other pair. If no
confirmation arrives, the agents roll back by themselves. Their timeout is longer than `TRIAL_TIMEOUT_S`.

If a pair's old path is dead, a rollback would not help. For such a pair, verification by one end is enough. A failed
service check is reported, but does not fail the move. A pair is never rolled back to a dead path while one end reports
that the new path works.

These rules always hold:

  - A pair is in at most one trial.
  - Each trial is confirmed or rolled back within `MAX_TRIAL_S` seconds.
  - A stage starts only after all trials of earlier stages are confirmed.

A drill (a rehearsed failover) consists of two plans. The "out" plan moves the pair to the standby path and watches it
for `HOLD_S` seconds. This move is never confirmed: the pair is sent back instead. The "back" plan then verifies the
original path.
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
from vagus_controller.core.moves.facts import (
    EndState,
    TrialAnswer,
    TrialFailed,
    TrialOutcome,
    TrialTolerated,
    TrialUnreachable,
    TrialVerified,
)
from vagus_protocol.messages import Observed, ObservedState

# Both nodes must verify a move within this many seconds. Agents have a longer timeout, after which they roll back by
# themselves. The controller's decision therefore reaches the agents first.
TRIAL_TIMEOUT_S: Final = 5.0
# Seconds to wait for verification if the old path is dead and neither node has answered. This is longer than the
# timeout after which agents roll back by themselves.
MAX_TRIAL_S: Final = 12.0
# In a drill (a rehearsed failover), the pair stays on the standby path for `HOLD_S` seconds after both nodes have
# verified the path. The agents use this time to finish measuring how long traffic was interrupted. The total time on
# the standby path is at most `MAX_DRILL_S` seconds. The controller must send the pair back before the agents roll back
# by themselves.
HOLD_S: Final = 5.0
MAX_DRILL_S: Final = 8.0
# The number of finished plans to keep. Urgent plans are counted separately, because a major outage creates hundreds.
_MAX_FINISHED_PLANS: Final = 30
# Each move must pass some checks before it starts. Right after a takeover, these checks fail until the nodes have
# reported and the controller has confirmed its own connection. A plan from the previous leader therefore waits up to
# this many seconds for the checks to pass.
RESUME_TIMEOUT_S: Final = 30.0

StepState = Literal["waits", "on trial", "confirmed", "rolled back", "refused", "not begun", "taken out"]


class MovePlan(Struct, frozen=True, kw_only=True):
    """A sequence of stages that move pairs. `who` requested the plan.

    Each move must normally pass some checks before it starts. An `urgent` plan skips the checks, because the old path
    is unusable or the traffic is moving anyway. `force` means that an operator has chosen to skip the checks.

    `resumed` is true if the plan began before a takeover or restart. `before` is the number of pairs that were moved
    before that point. If the plan is part of a drill, `drill` is "out" or "back".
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
    """Action: send the moves to their nodes for verification, then call `Executor.mark_sent`."""

    plan: MovePlan
    steps: tuple[Decision, ...]


class Confirm(Struct, frozen=True):
    """Action: make a pair's move final.

    `outcome` describes the result. For a rehearsed failover, `gap_s` is the longest interruption of traffic that either
    end measured.
    """

    plan: MovePlan
    step: Decision
    outcome: str
    gap_s: float | None = None


class SendBack(Struct, frozen=True):
    """Action: return the pair to its original path, because a rehearsed failover to the standby path succeeded."""

    plan: MovePlan
    step: Decision
    outcome: str
    gap_s: float | None


class RollBack(Struct, frozen=True):
    """Action: return the pair to its previous path.

    `failed` is true if the trial failed, and false if it was cancelled.
    """

    plan: MovePlan
    step: Decision
    reason: str
    failed: bool


class Refuse(Struct, frozen=True):
    """Action: record that a move will not start, because it failed one of the checks that precede every move."""

    plan: MovePlan
    step: Decision
    reason: str


class Finished(Struct, frozen=True):
    """Action: record the end of the plan. `stopped` is why it ended early, or "" if it completed.

    `moved` is the number of pairs that were moved, and `failed` is true if any trial failed.
    """

    plan: MovePlan
    stopped: str
    moved: int
    failed: bool


Action = Try | Confirm | SendBack | RollBack | Refuse | Finished


class Checks(Protocol):
    """The questions that the executor asks about the fleet's current state."""

    def preflight(self, plan: MovePlan, step: Decision, now: float) -> str:
        """Return a sentence that explains why the move `step` must not start now, or "" if it may."""

    def dead(self, plan: MovePlan, step: Decision, now: float) -> bool:
        """Return whether the path that the pair is leaving is dead."""

    def silent(self, node: str, now: float) -> bool:
        """Return whether the node has stopped reporting. A move does not wait for the answer of a silent node."""


@dataclass(slots=True)
class _TrialEnd:
    """One node's progress in verifying a move.

    `awaited` is true if this node is expected to answer. `term` is the (epoch, generation) of the message that asked
    the node to move, or None if the message could not be sent. Answers to older messages are ignored.
    """

    node: str
    peer: str
    awaited: bool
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

    def update(self, observed: Observed, path: str, now: float) -> None:
        if self.term is None:
            return
        verification = observed.verifications.get(self.peer)
        if (
            verification is not None
            and verification.path == path
            and (verification.epoch, verification.generation) >= self.term
        ):
            if verification.state == "verified" and self.state != "verified":
                self.at = now
            if verification.state == "pending":
                self.state, self.reason = "under way", verification.reason
            elif verification.state == "verified":
                self.state, self.reason, self.failed_checks = (
                    "verified",
                    verification.reason,
                    verification.failed_checks,
                )
                self.gap_s = verification.gap_s
            else:
                self.state, self.reason = (
                    "reverted" if verification.state == "reverted" else "failed",
                    verification.reason,
                )
        elif observed.state is ObservedState.REFUSED and _refused_term(observed) >= self.term:
            self.state, self.reason = "refused", observed.reason
        elif verification is None and (observed.epoch, observed.generation) >= self.term:
            if observed.state is ObservedState.FAILED:
                self.state, self.reason = "failed", observed.reason
            elif observed.paths.get(self.peer) == path:
                self.state, self.reason = "applied", ""


@dataclass(slots=True)
class _Trial:
    """One pair's move while the move is being verified.

    `started_at` is when the move was sent. The timeout counts from `since`, which is reset if the controller could not
    receive answers for a while.
    """

    step: Decision
    ends: tuple[_TrialEnd, ...]
    started_at: float
    since: float

    @property
    def gap_s(self) -> float | None:
        """The longest interruption of traffic that either end measured, or None if an end has no measurement."""
        gaps = [end.gap_s for end in self.ends]
        return None if None in gaps else max(gap for gap in gaps if gap is not None)


@dataclass(slots=True)
class PlanRun:
    """The progress of a running or recently finished plan: its current stage and the state of each pair.

    `open` holds the pairs whose new path has not been verified yet. If `halt` is set, no further stage may begin, and
    `halt` is the reason. `timeouts_reset_at` is the most recent time at which the controller was unable to receive
    messages. `failure` describes the first trial that failed.
    """

    plan: MovePlan
    started: float
    stage: int = -1
    trials: dict[Pair, _Trial] = field(default_factory=dict)
    open: set[Pair] = field(default_factory=set)
    states: dict[Pair, tuple[StepState, str]] = field(default_factory=dict)
    finished: bool = False
    stopped: str = ""
    halt: str = ""
    failure: str = ""
    timeouts_reset_at: float = 0.0

    @property
    def done(self) -> int:
        """The number of pairs that the plan has moved."""
        return self.plan.before + sum(state == "confirmed" for state, _ in self.states.values())


class Executor:
    def __init__(self, checks: Checks) -> None:
        self._checks = checks
        self._runs: dict[int, PlanRun] = {}
        # The running plans that are not urgent. They have their own dict, because `_runs` may hold thousands of urgent
        # plans.
        self._non_urgent: dict[int, PlanRun] = {}
        self._finished: deque[PlanRun] = deque(maxlen=_MAX_FINISHED_PLANS)
        self._finished_urgent: deque[PlanRun] = deque(maxlen=_MAX_FINISHED_PLANS)
        self._by_pair: dict[Pair, PlanRun] = {}
        # The moves that are being verified now: for each node, its moving pairs and the plan that moves each pair.
        self._by_node: dict[str, dict[Pair, PlanRun]] = {}
        self._next_id = 1

    def new_id(self) -> int:
        self._next_id += 1
        return self._next_id - 1

    def skip_ids(self, used: int) -> None:
        self._next_id = max(self._next_id, used + 1)

    @property
    def running(self) -> list[PlanRun]:
        return list(self._runs.values())

    @property
    def recent(self) -> list[PlanRun]:
        """The recently finished plans, newest first."""
        return sorted((*self._finished, *self._finished_urgent), key=lambda run: -run.plan.id)

    @property
    def busy(self) -> PlanSummary | None:
        """A summary of the running non-urgent plan, or None."""
        return next((run.plan.summary for run in self._non_urgent.values()), None)

    @property
    def planned(self) -> frozenset[Pair]:
        """The pairs that are waiting in a later stage of a plan."""
        return frozenset(
            pair for run in self._non_urgent.values() for pair, (state, _) in run.states.items() if state == "waits"
        )

    @property
    def multi_pair_run(self) -> PlanRun | None:
        """The running non-urgent plan that moves several pairs, or None. Only one such plan runs at a time."""
        return next((run for run in self._non_urgent.values() if run.plan.count > 1), None)

    def on_trial(self, pair: Pair) -> MovePlan | None:
        """Return the pair's plan if the pair's move is being verified now, or None."""
        run = self._by_pair.get(pair)
        return run.plan if run is not None and pair in run.trials else None

    # --- inputs ------------------------------------------------------------------------------------------------------

    def start(self, plan: MovePlan, now: float) -> list[Action]:
        """Start the plan's first stage.

        Raise `ValueError` if one of the plan's pairs has another move that is still being verified. If a pair is only
        waiting in another plan, remove the pair from the other plan.
        """
        for step in plan.steps:
            if self.on_trial(step.pair) is not None:
                raise ValueError(f"{step.pair} is on trial already")
            self.drop(step.pair)
        run = self._runs[plan.id] = PlanRun(plan, now)
        if not plan.urgent:
            self._non_urgent[plan.id] = run
        for step in plan.steps:
            run.states[step.pair] = ("waits", "")
            self._by_pair[step.pair] = run
        return self._advance(run, now)

    def mark_sent(self, pair: Pair, terms: Mapping[str, Term | None]) -> None:
        """Record which `Desired` message carried the move to each of the pair's nodes.

        `terms` maps each node to the message's (epoch, generation), or to None if no message was sent.
        """
        run = self._by_pair[pair]
        for end in run.trials[pair].ends:
            end.term = terms.get(end.node)

    def on_observed(self, observed: Observed, now: float) -> list[Action]:
        """Read a node's verification results from its `Observed` message, and return the actions that follow."""
        node_trials = self._by_node.get(observed.node)
        if not node_trials:
            return []
        decided: dict[int, PlanRun] = {}
        for pair, run in node_trials.items():
            trial = run.trials[pair]
            for end in trial.ends:
                if end.node == observed.node:
                    end.update(observed, trial.step.path, now)
            outcome = self._outcome(run.plan, trial, now)
            if isinstance(outcome, TrialVerified | TrialTolerated):
                run.open.discard(pair)
            else:
                run.open.add(pair)
            if isinstance(outcome, TrialFailed | TrialUnreachable) or not run.open:
                decided[run.plan.id] = run
        return [action for run in decided.values() for action in self._evaluate_stage(run, now)]

    def tick(self, now: float) -> list[Action]:
        return [action for run in self.running for action in self._evaluate_stage(run, now)]

    def drop(self, pair: Pair) -> None:
        """Remove a pair from its plan if the pair's move has not started yet."""
        run = self._by_pair.get(pair)
        if run is not None and pair not in run.trials:
            run.states[pair] = ("taken out", text.MOVED_OTHERWISE)
            del self._by_pair[pair]

    def halt(self, covers: Callable[[Pair], bool], reason: str, now: float) -> list[Action]:
        """Stop a plan before its next stage if `covers(pair)` is true for any pair that is still waiting to move.

        Moves that are already being verified still finish.
        """
        actions: list[Action] = []
        for run in list(self._non_urgent.values()):
            if any(state == "waits" and covers(pair) for pair, (state, _) in run.states.items()):
                run.halt = reason
                if not run.trials:
                    actions += self._advance(run, now)
        return actions

    def cancel(self, pair: Pair, reason: str, now: float) -> list[Action]:
        """Cancel a move that is being verified, and stop its plan.

        The pair is normally rolled back. If the old path is dead and one node has verified the new path, the move is
        confirmed instead.
        """
        run = self._by_pair[pair]
        trial = run.trials[pair]
        action: Action
        if any(end.good for end in trial.ends) and self._checks.dead(run.plan, trial.step, now):
            action = self._confirm(run, trial, text.no_way_back(trial.step, reason))
        else:
            action = self._roll_back(run, trial, reason, failed=False)
        return [action, self._finish(run, reason)]

    def fail(self, pair: Pair, reason: str, now: float) -> list[Action]:
        """Mark an unconfirmed move as failed before its timeout, because both nodes report the new path as dead."""
        run = self._by_pair[pair]
        for end in run.trials[pair].ends:
            end.state, end.reason = "failed", reason
        return self._evaluate_stage(run, now)

    def restart_timeouts(self, now: float) -> None:
        """Restart the timeouts of all unverified moves, because the controller was unable to receive answers."""
        for run in self._runs.values():
            run.timeouts_reset_at = now
            for trial in run.trials.values():
                trial.since = now

    def abandon(self, reason: str) -> list[Action]:
        """End all plans without confirming or rolling back their moves, because another controller now leads."""
        finished: list[Action] = []
        for run in self.running:
            run.trials.clear()
            finished.append(self._finish(run, reason))
        self._by_node.clear()
        return finished

    # --- internals ---------------------------------------------------------------------------------------------------

    def _advance(self, run: PlanRun, now: float) -> list[Action]:
        """Start the plan's next stage, or finish the plan.

        Each move must pass some checks before it starts. If a check fails in a plan that was resumed after a takeover,
        the plan waits up to `RESUME_TIMEOUT_S` seconds before it gives up. An automatic plan continues with the moves
        that pass, because the policy proposes the others again.
        """
        plan = run.plan
        if run.failure:
            return [self._finish(run, run.failure)]
        refusals: list[Action] = []
        while (run.stage + 1) < len(plan.stages):
            steps = tuple(step for step in plan.stages[run.stage + 1] if run.states[step.pair][0] == "waits")
            if steps and run.halt:
                return [self._finish(run, text.stopped("before", run.stage + 2, run.halt))]
            if not (plan.urgent or plan.force):
                failures = ((step, reason) for step in steps if (reason := self._checks.preflight(plan, step, now)))
                first = next(failures, None)
                if (
                    first is not None
                    and plan.resumed
                    and now - max(run.started, run.timeouts_reset_at) < RESUME_TIMEOUT_S
                ):
                    return []
                if first is not None:
                    for step, reason in (first, *failures):
                        run.states[step.pair] = ("refused", reason)
                        del self._by_pair[step.pair]
                        refusals.append(Refuse(plan, step, reason))
                    steps = tuple(step for step in steps if run.states[step.pair][0] == "waits")
                    if not (steps and plan.automatic):
                        step, reason = first
                        return [*refusals, self._finish(run, text.stopped("before", run.stage + 2, reason, step.pair))]
            run.stage += 1
            if steps:
                for step in steps:
                    self._put_on_trial(run, step, now)
                return [*refusals, Try(plan, steps)]
        return [self._finish(run, "")]

    def _put_on_trial(self, run: PlanRun, step: Decision, now: float) -> None:
        awaited = [not self._checks.silent(node, now) for node in step.pair]
        if not any(awaited) or run.plan.resumed:
            awaited = [True, True]
        a, b = step.pair
        run.trials[step.pair] = _Trial(step, (_TrialEnd(a, b, awaited[0]), _TrialEnd(b, a, awaited[1])), now, now)
        run.states[step.pair] = ("on trial", "")
        run.open.add(step.pair)
        for node in step.pair:
            self._by_node.setdefault(node, {})[step.pair] = run

    def _evaluate_stage(self, run: PlanRun, now: float) -> list[Action]:
        """Confirm or roll back each trial that has a result. Continue the plan once no trial is left."""
        actions: list[Action] = []
        for trial in list(run.trials.values()):
            outcome = self._outcome(run.plan, trial, now)
            if outcome is None:
                continue
            description = text.outcome(trial.step, outcome)
            if isinstance(outcome, TrialFailed | TrialUnreachable):
                run.failure = run.failure or text.stopped("in", run.stage + 1, description, trial.step.pair)
                actions.append(self._roll_back(run, trial, description, failed=True))
            else:
                actions.append(self._succeed(run, trial, description, now))
        return actions if run.trials else [*actions, *self._advance(run, now)]

    def _outcome(self, plan: MovePlan, trial: _Trial, now: float) -> TrialOutcome | None:
        """Return the result of verifying a pair's new path, or None while the verification is still running."""
        step, elapsed_s = trial.step, now - trial.since
        ends = [end for end in trial.ends if end.term is not None]
        if not ends:
            return TrialUnreachable(step.pair)
        awaited = [end for end in ends if end.awaited or end.settled]
        failed = [end for end in awaited if end.failed]
        pending = [end for end in awaited if not end.settled]
        if awaited and all(end.good for end in awaited):
            if plan.drill and _is_still_measuring(plan, trial, awaited, now):
                return None
            return TrialVerified(tuple(end.node for end in awaited), max(end.at for end in awaited) - trial.started_at)
        timed_out = elapsed_s >= TRIAL_TIMEOUT_S
        has_failure = failed or any(end.failed_checks for end in awaited)
        if not (timed_out or has_failure):
            return None
        unverified = (end for end in trial.ends if not end.good and (end.state or end.awaited))
        failure = TrialFailed(
            tuple(TrialAnswer(end.node, end.state, end.reason, end.failed_checks) for end in unverified), elapsed_s
        )
        if not self._checks.dead(plan, step, now):
            return failure
        if pending and not timed_out:
            return None
        if any(end.state in ("verified", "applied") for end in ends):
            return TrialTolerated(failure, now - trial.started_at)
        if not failed and elapsed_s < MAX_TRIAL_S:
            return None
        return failure

    def _succeed(self, run: PlanRun, trial: _Trial, outcome: str, now: float) -> Action:
        if run.plan.drill != "out":
            return self._confirm(run, trial, outcome)
        if self._checks.dead(run.plan, trial.step, now):
            return self._confirm(run, trial, text.no_way_back(trial.step))
        self._end_trial(run, trial, "rolled back", outcome)
        return SendBack(run.plan, trial.step, outcome, trial.gap_s)

    def _confirm(self, run: PlanRun, trial: _Trial, outcome: str) -> Action:
        self._end_trial(run, trial, "confirmed", outcome)
        return Confirm(run.plan, trial.step, outcome, trial.gap_s)

    def _roll_back(self, run: PlanRun, trial: _Trial, reason: str, *, failed: bool) -> Action:
        self._end_trial(run, trial, "rolled back", reason)
        return RollBack(run.plan, trial.step, reason, failed)

    def _end_trial(self, run: PlanRun, trial: _Trial, state: StepState, message: str) -> None:
        pair = trial.step.pair
        run.states[pair] = (state, message)
        del run.trials[pair]
        run.open.discard(pair)
        del self._by_pair[pair]
        for node in pair:
            node_trials = self._by_node[node]
            del node_trials[pair]
            if not node_trials:
                del self._by_node[node]

    def _finish(self, run: PlanRun, stopped: str) -> Action:
        run.finished, run.stopped = True, stopped
        for pair, (state, _) in run.states.items():
            if state in ("waits", "on trial"):
                run.states[pair] = ("not begun", "") if state == "waits" else (state, stopped)
            if self._by_pair.get(pair) is run:
                del self._by_pair[pair]
        del self._runs[run.plan.id]
        self._non_urgent.pop(run.plan.id, None)
        (self._finished_urgent if run.plan.urgent else self._finished).appendleft(run)
        return Finished(run.plan, stopped, run.done, bool(run.failure))


def _refused_term(observed: Observed) -> Term:
    return observed.refused_epoch, observed.refused_generation


def _is_still_measuring(plan: MovePlan, trial: _Trial, awaited: list[_TrialEnd], now: float) -> bool:
    """Return whether the nodes are still measuring how long a rehearsed failover interrupted their traffic.

    The drill waits for this measurement before it continues.
    """
    if plan.drill == "back":
        return trial.gap_s is None and now - trial.since < TRIAL_TIMEOUT_S
    return now < min(max(end.at for end in awaited) + HOLD_S, trial.started_at + MAX_DRILL_S)
