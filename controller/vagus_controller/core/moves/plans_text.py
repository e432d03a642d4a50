"""Text that describes single moves and batches of moves (plans), and how they ended."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from vagus_controller.core.failover.decision import Decision, Intent
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.moves.facts import (
    SkippedStep,
    SkipReason,
    TrialAnswer,
    TrialFailed,
    TrialOutcome,
    TrialTolerated,
    TrialUnreachable,
    TrialVerified,
)
from vagus_controller.models.phrases import limit_lines
from vagus_protocol.messages import PlanOrder

# The reason that is recorded when an operator requests a move or drill without giving a reason.
DEFAULT_REASON: Final = "requested"
ON_TRIAL: Final = "on trial at both ends"
MOVED_OTHERWISE: Final = "another move superseded it"
WAS_A_DRILL: Final = "it was a drill"
_SKIP_REASONS: Final = {
    SkipReason.PAIR: "is unknown",
    SkipReason.PATH: "no longer has {path}",
    SkipReason.MOVED: "was moved by another decision",
    SkipReason.ON_TRIAL: "is on trial for {path}",
}


def outcome(step: Decision, facts: TrialOutcome | None) -> str:
    """Describe how the verification of a move ended.

    `facts` is None if the move was confirmed before its verification had ended.
    """
    match facts:
        case TrialVerified(nodes, after_s):
            after = f"after {after_s * 1000:.0f} ms"
            if silent := [node for node in step.pair if node not in nodes]:
                return (
                    f"done at {nodes[0]} {after}; {silent[0]} is silent, and will get the decision when it reconnects"
                )
            return f"done at both ends {after}"
        case TrialTolerated(failure, after_s):
            return f"confirmed after {after_s * 1000:.0f} ms because {step.was} is dead: {outcome(step, failure)}"
        case TrialFailed(answers, lasted_s):
            return "; ".join(_answer(answer, step.path, lasted_s) for answer in answers)
        case TrialUnreachable():
            return "neither end can be reached: no agent is online"
        case None:
            return f"confirmed although its stage was rolled back: {step.was} is dead"


def _answer(answer: TrialAnswer, path: str, lasted_s: float) -> str:
    node, state, reason, checks = answer
    return {
        "": f"{node} has not answered for {lasted_s:.0f} s",
        "applied": f"{node}: applied but not verified: is its agent an older version?",
        "verified": f"{node}: {', '.join(checks)} failed over {path}, but passed before the move",
        "reverted": f"{node}: rolled back by its agent: {reason}",
        "refused": f"{node}: refused it: {reason}",
    }.get(state, f"{node}: {reason or state}")


def along_with(step: Decision, failure: TrialOutcome) -> str:
    return f"with {'--'.join(step.pair)}: {outcome(step, failure)}"


def no_way_back(step: Decision, cancelled: str = "") -> str:
    return f"confirmed because {step.was} is dead" + (f" ({cancelled})" if cancelled else "")


def now_via(step: Decision) -> str:
    return f"now via {step.path}: "


def rolled_back(step: Decision, reason: str) -> str:
    return f"rolled back to {step.was}: {reason}"


def not_begun(step: Decision, reason: str) -> str:
    return f"the {step.kind} to {step.path} was not started: {reason}"


def stopped(when: Literal["before", "in"], stage: int, reason: str, pair: Pair | None = None) -> str:
    return f"{when} stage {stage}: " + (f"{'--'.join(pair)}: {reason}" if pair else reason)


def finished(moved: int, pairs: int, stop: str = "") -> str:
    return (f"stopped {stop};" if stop else "done:") + f" {moved} of {pairs} pairs moved"


def trial_left(reason: str) -> str:
    return f"left on trial for the next leader: {reason}"


def plan_left(reason: str) -> str:
    return f"because {reason}: the next leader continues it"


def trial_resumed(intent: Intent) -> str:
    return f"resuming the interrupted trial: {intent.reason}"


def plan_resumed(order: PlanOrder, moved: int, skipped: Sequence[SkippedStep]) -> str:
    before = f"{moved} of {order.count} pairs moved before"
    return f"{order.reason} (resumed after the controller stopped; {before}{_skipped_steps(skipped)})"


def nothing_left(skipped: Sequence[SkippedStep]) -> str:
    return f"nothing left to do{_skipped_steps(skipped)}"


def given_up(moved: int, pairs: int, reason: str) -> str:
    return f"aborted because the controller stopped: {reason}; {moved} of {pairs} pairs moved"


def _skipped_steps(skipped: Sequence[SkippedStep]) -> str:
    lines = [f"{'--'.join(pair)} {_SKIP_REASONS[reason].format(path=path)}" for pair, reason, path in skipped]
    return f"; skipped: {'; '.join(limit_lines(lines, 3))}" if lines else ""
