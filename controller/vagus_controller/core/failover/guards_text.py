"""Text that explains why each check in `guards.py` allows or blocks a move.

Each text is a clause that can stand alone or follow "because".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.config import Window
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover import pauses_text
from vagus_controller.core.failover.decision import CoolDown, PlanSummary
from vagus_controller.core.failover.guards import (
    ClockNotSet,
    DegradedShare,
    Flapping,
    Guard,
    GuardName,
    MoveCount,
    OptOut,
)
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.failover.windows_text import maintenance
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models.labels import node_label, subject_label
from vagus_controller.models.phrases import count, join_and, path_name
from vagus_protocol.durations import seconds

BLIND: Final = "the controller lost contact with the fleet"
APPROVAL: Final = {
    "mode": "failover.mode is recommend",
    "quality.mode": "failover.quality.mode is recommend",
    "quality.members": "failover.quality.members is recommend",
}
_NOTHING_FOUND: Final = {
    GuardName.OPT_OUT: "both nodes allow automatic moves",
    GuardName.PAUSE: "neither node is paused",
    GuardName.WINDOW: "neither node is in a maintenance window",
    GuardName.PLAN: "no other moves are under way",
}


def describe(guard: Guard) -> str:
    name, blocks, facts = guard
    match facts:
        case None:
            return _NOTHING_FOUND[name]
        case Verdict(state="blind") if not blocks:
            return f"{BLIND}, but both nodes of this pair still report"
        case Verdict():
            return f"{brief(guard)}: {facts.reason}" if blocks else "the controller has contact with the fleet"
        case OptOut() if blocks:
            return f"{node_label(facts.node)} has `automatic = false` in its agent.toml"
        case OptOut():
            return f"{brief(guard)}, but this fails back a move that an agent made on its own"
        case Pause():
            return pauses_text.describe(facts)
        case Window():
            return maintenance(facts)
        case ClockNotSet():
            return "the clock is not set, so maintenance windows are ignored"
        case MoveCount(made, maximum, window_s):
            limit = "which is the limit" if blocks else f"and the limit is {maximum}"
            if made >= maximum and not blocks:
                limit += ", but a pair may always return from a backup that loses traffic"
            return f"vagus has made {count(made, 'automatic move')} in {seconds(window_s)}, {limit}"
        case DegradedShare(degraded, maximum, pairs):
            limit = f"and more than {maximum} suggest a common cause" if blocks else f"and the limit is {maximum}"
            return f"{degraded} of {count(pairs, 'pair')} need to move for poor quality alone, {limit}"
        case Flapping():
            return _flapping(facts, blocks)
        case PlanSummary() | CoolDown():
            plan = describe_plan(facts) if isinstance(facts, CoolDown) else f"the {describe_plan(facts)} is under way"
            return plan if blocks else f"{plan}, but an urgent move does not wait"


def brief(guard: Guard) -> str:
    """Return a short reason why `guard` blocks a move."""
    match guard.facts:
        case Verdict(state="settling"):
            return "the controller has only just connected"
        case Verdict():
            return BLIND
        case OptOut(node):
            return f"{node_label(node)}'s own configuration forbids automatic moves"
        case MoveCount():
            return "the limit of automatic moves is reached"
        case DegradedShare():
            return "too many pairs are degraded at once"
        case Flapping(flaps):
            return f"its paths are flapping, which blocks moves for another {seconds(flaps.left_s)}"
    return describe(guard)


def would_reset(sessions: Sequence[UnprotectedAt]) -> str:
    return f"the move would reset {unprotected_text.sessions(sessions)}"


def describe_plan(plan: PlanSummary | CoolDown) -> str:
    if isinstance(plan, CoolDown):
        return f"the next automatic moves must wait for {seconds(plan.left_s)}. The last ones stopped {plan.stopped}"
    subject = subject_label("--".join(plan.pair)) if plan.pairs == 1 else f"{plan.pairs} pairs"
    kinds = join_and(sorted({"failover" if kind == "adopt" else kind for kind in plan.kinds}))
    return f"{kinds} of {subject} to {' or '.join(map(path_name, sorted(plan.paths)))}"


def _flapping(facts: Flapping, blocks: bool) -> str:
    penalty, left_s, settings = facts.flaps
    if penalty is None:
        return "its paths are not flapping"
    if not left_s:
        return f"its paths are not flapping (penalty {penalty:.0f}, limit {settings.suppress:.0f})"
    figures = f"penalty {penalty:.0f}, must fall below {settings.reuse:.0f}"
    if blocks:
        return f"its paths are flapping, so it can move again in {seconds(left_s)} ({figures})"
    exempt = "leave a path that loses traffic" if facts.urgent else "move to restore etcd's quorum"
    return f"its paths are flapping ({figures}), but a pair may always {exempt}"
