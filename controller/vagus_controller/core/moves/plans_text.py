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
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import count, join_and, limit_lines, pair_name, path_label, path_name
from vagus_protocol.messages import PlanOrder

# The reason that is recorded when an operator requests a move or drill without giving a reason.
DEFAULT_REASON: Final = "no reason given"
ON_TRIAL: Final = "on trial at both ends"
MOVED_OTHERWISE: Final = "another move superseded it"
WAS_A_DRILL: Final = "it was a drill"
RESULT_UNKNOWN: Final = "unknown: the controller stopped before it recorded the result"
_SKIP_REASONS: Final = {
    SkipReason.PAIR: "is unknown",
    SkipReason.PATH: "no longer has {path}",
    SkipReason.MOVED: "was moved by another decision",
    SkipReason.ON_TRIAL: "is on trial for {path}",
}


def outcome(step: Decision, facts: TrialOutcome) -> str:
    """Describe how the verification of a move ended."""
    match facts:
        case TrialVerified(nodes, after_s):
            after = f"after {after_s * 1000:.0f} ms"
            if silent := [node for node in step.pair if node not in nodes]:
                waiting = f"{node_label(silent[0])} is not reporting, and will move when it reconnects"
                return f"done at {node_label(nodes[0])} {after}; {waiting}"
            return f"done at both ends: traffic switched within {after_s * 1000:.0f} ms"
        case TrialTolerated(failure, after_s):
            return (
                f"confirmed after {after_s * 1000:.0f} ms because {_is_down(step)}, although {outcome(step, failure)}"
            )
        case TrialFailed(answers, lasted_s):
            nodes_by_answer: dict[TrialAnswer, list[str]] = {}
            for answer in answers:
                nodes_by_answer.setdefault(answer._replace(node=""), []).append(answer.node)
            return ", and ".join(
                _answer(answer._replace(node=join_and(node_labels(names))), step.path, lasted_s)
                for answer, names in nodes_by_answer.items()
            )
        case TrialUnreachable():
            return "neither agent is online"


def _is_down(step: Decision) -> str:
    return f"{path_name(step.was)} is down"


def _answer(answer: TrialAnswer, path: str, lasted_s: float) -> str:
    node, state, reason, checks = answer
    name, detail = path_name(path), f": {reason}" if reason else ""
    return {
        "": f"{node} did not answer within {lasted_s:.0f} s",
        "applied": f"{node} changed the route without verifying it",
        "verified": f"{join_and(checks)} passed on {node} before the move, but failed over {name}",
        "reverted": f"{node} rolled the move back{detail}",
        "refused": f"{node} refused the move{detail}",
    }.get(state, f"{node} could not verify {name}{detail}")


def no_way_back(step: Decision, cancelled: str = "") -> str:
    return f"confirmed because {_is_down(step)}" + (f", although {cancelled}" if cancelled else "")


def moved(step: Decision, who: str) -> str:
    """Describe a confirmed move. The text names no node, so that the timeline can group pairs by it."""
    target = f"{'back ' if step.kind in ('failback', 'revert') else ''}to {path_name(step.path)}"
    if step.automatic or step.kind == "adopt":
        return f"traffic moved {target} because {step.reason}"
    return f"{who} moved the traffic {target}: {step.reason}"


def not_moved(step: Decision, reason: str) -> str:
    return f"the move to {path_name(step.path)} was rolled back, because {reason}"


def rolled_back(step: Decision, reason: str) -> str:
    return f"rolled back to {path_name(step.was)}, because {reason}"


def not_begun(step: Decision, reason: str) -> str:
    return f"the move to {path_name(step.path)} was not started, because {reason}"


def stopped(when: Literal["before", "in"], stage: int, reason: str, pair: Pair | None = None) -> str:
    where = f" at {pair_name(pair)}" if pair else ""
    return f"{when} stage {stage}{where}, because {reason}"


def finished(moved: int, pairs: int, stop: str = "") -> str:
    progress = f"{moved} of {count(pairs, 'pair')} moved"
    return f"stopped {stop}. {progress}" if stop else f"done: {progress}"


def plan_ended(what: str, result: str) -> str:
    """`result` is the return value of `finished` or `given_up`."""
    return f"the {what} is {result}"


def trial_left(reason: str) -> str:
    return f"left on trial for the next leader: {reason}"


def plan_left(reason: str) -> str:
    return f"because {reason}: the next leader continues it"


def trial_resumed(intent: Intent) -> str:
    return f"{intent.reason}. The move was resumed after the controller stopped"


def plan_resumed(order: PlanOrder, moved: int, skipped: Sequence[SkippedStep]) -> str:
    before = f"{moved} of {order.count} pairs already moved"
    return f"{order.reason}. The plan was resumed after the controller stopped, with {before}{_skipped_steps(skipped)}"


def nothing_left(skipped: Sequence[SkippedStep]) -> str:
    return f"nothing left to do{_skipped_steps(skipped)}"


def given_up(moved: int, pairs: int, reason: str) -> str:
    return f"aborted because the controller stopped: {reason}. {moved} of {pairs} pairs moved"


def move_interrupted(path: str, successor: str) -> str:
    return f"traffic now uses {path_name(path)}. {_interruption(successor)}"


def plan_interrupted(moved: int, pairs: int, successor: str) -> str:
    return f"the planned path is now used by {moved} of {count(pairs, 'pair')}. {_interruption(successor)}"


def _interruption(successor: str) -> str:
    takeover = f", and {successor} took over: see the ledger of {successor}" if successor else ""
    return f"The controller stopped before it recorded the result{takeover}"


def _skipped_steps(skipped: Sequence[SkippedStep]) -> str:
    lines = [
        f"{pair_name(pair)} {_SKIP_REASONS[reason].format(path=path_label(path))}" for pair, reason, path in skipped
    ]
    return f". Some pairs were skipped, because {', '.join(limit_lines(lines, 3))}" if lines else ""
