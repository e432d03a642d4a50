"""Text that explains why each check in `guards.py` allows or blocks a move."""

from __future__ import annotations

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
from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.failover.windows_text import maintenance
from vagus_controller.models.durations import seconds

BLIND: Final = "the controller lost contact with the fleet"
APPROVAL: Final = {
    "mode": "failover.mode is recommend",
    "quality.mode": "failover.quality.mode is recommend",
    "quality.members": "failover.quality.members is recommend",
}
_NOTHING_FOUND: Final = {
    GuardName.OPT_OUT: "both nodes allow automatic moves",
    GuardName.PAUSE: "no pause covers either node",
    GuardName.WINDOW: "no open window covers either node",
    GuardName.PLAN: "none",
}


def describe(guard: Guard) -> str:
    name, blocks, facts = guard
    match facts:
        case None:
            return _NOTHING_FOUND[name]
        case Verdict():
            return f"{BLIND} ({facts.reason})" if blocks else facts.reason
        case OptOut() if blocks:
            return f"{brief(guard)} (automatic = false in its agent.toml)"
        case OptOut():
            return f"{brief(guard)}, but this fails back a move that an agent made on its own"
        case Pause():
            return pauses_text.describe(facts)
        case Window():
            return maintenance(facts)
        case ClockNotSet():
            return "the clock is not set, so maintenance windows are ignored"
        case MoveCount(made, maximum, window_s):
            within = f"automatic moves in {seconds(window_s)}"
            return (
                f"{made} {within}, which is the limit: investigate first" if blocks else f"{made} of {maximum} {within}"
            )
        case DegradedShare(degraded, maximum, pairs):
            limit = (
                f"more than {maximum}: this suggests a common cause, investigate first"
                if blocks
                else f"limit {maximum}"
            )
            return f"{degraded} of {pairs} pairs moved or would move for poor quality alone, {limit}"
        case Flapping():
            return _flapping(facts, blocks)
        case PlanSummary() | CoolDown():
            plan = describe_plan(facts)
            return f"waiting for the running plan: {plan}" if blocks else f"{plan}, and this is urgent"


def brief(guard: Guard) -> str:
    """Return a short reason why `guard` blocks a move."""
    match guard.facts:
        case Verdict():
            return BLIND
        case OptOut(node):
            return f"{node}'s own configuration forbids automatic moves"
        case MoveCount():
            return "the limit of automatic moves is reached"
        case DegradedShare():
            return "too many pairs are degraded at once"
        case Flapping(flaps):
            return f"damped for another {seconds(flaps.left_s)}: its paths are flapping"
    return describe(guard)


def describe_plan(plan: PlanSummary | CoolDown) -> str:
    if isinstance(plan, CoolDown):
        return f"the last one was stopped {plan.stopped}; the next starts in {seconds(plan.left_s)}"
    subject = "--".join(plan.pair) if plan.pairs == 1 else f"{plan.pairs} pairs"
    return f"{' and '.join(sorted(plan.kinds))} of {subject} to {' or '.join(sorted(plan.paths))}"


def _flapping(facts: Flapping, blocks: bool) -> str:
    penalty, left_s, settings = facts.flaps
    if penalty is None:
        return "no penalty"
    figures = f"penalty {penalty:.0f} from moves and primary failures"
    if not left_s:
        return f"{figures}, damped above {settings.suppress:.0f}"
    damped = f"damped: {figures}; it can move again in {seconds(left_s)}, once below {settings.reuse:.0f}"
    exempt = (
        "damping never keeps a pair on a dead path"
        if facts.urgent
        else "damping never keeps an etcd member on an impaired path while quorum is lost"
    )
    return damped if blocks else f"{damped}; but {exempt}"
