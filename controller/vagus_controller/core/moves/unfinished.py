"""Reconstructs the open trials and remaining plan steps that a previous leader or run left behind.

The sources are the plan's standing order and the nodes' assignments.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from vagus_controller.core.failover.policy import Decision, Failover, Kind, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves import plans_text as text
from vagus_controller.core.moves.facts import Gone, LeftOut
from vagus_controller.core.moves.transaction import Run
from vagus_protocol.messages import Origin, PlanOrder, StepOrder

# Maximum length of a text field in the standing orders.
_LONGEST_TEXT: Final = 1000
_KIND_OF: Final[dict[Origin, Kind]] = {
    "default": "failback",
    "auto": "failover",
    "operator": "switchover",
    "reflex": "adopt",
}


class Unfinished(NamedTuple):
    """The remaining work of an inherited plan.

    `begun` holds the steps on trial, and `waiting` those not yet started. `moved` counts the pairs already moved.
    `gone` holds the pairs that are skipped, with the reasons.
    """

    begun: tuple[Decision, ...]
    waiting: tuple[Decision, ...]
    moved: int
    gone: tuple[LeftOut, ...]


def order_of(run: Run) -> PlanOrder:
    """Return a running plan in the form that is published for the next leader."""
    plan = run.plan
    return PlanOrder(
        who=plan.who[:_LONGEST_TEXT],
        what=text.describe(plan.summary)[:_LONGEST_TEXT],
        reason=plan.reason[:_LONGEST_TEXT],
        automatic=plan.automatic,
        force=plan.force,
        count=plan.count,
        done=run.done,
        steps=tuple(
            StepOrder(*step.pair, step.path, step.origin)
            for step in plan.steps
            if run.states[step.pair][0] in ("waits", "on trial")
        ),
    )


def open_trials(failover: Failover) -> list[Decision]:
    """Return a step for each intent that is on trial, so that its trial can be resumed."""
    return [
        Decision(
            kind=_KIND_OF[intent.origin],
            pair=pair,
            path=intent.path,
            origin=intent.origin,
            reason=text.trial_resumed(intent),
            was=intent.trial_from,
            automatic=intent.origin != "operator",
            urgent=True,
        )
        for pair, intent in failover.intents.items()
        if intent.trial_from
    ]


def unfinished(order: PlanOrder, fleet: Fleet, failover: Failover, taken: Callable[[Pair], bool]) -> Unfinished:
    """Work out what remains of an inherited plan. `taken(pair)` returns whether another plan has it on trial."""
    begun, waiting, gone, moved = [], [], [], order.done
    for each in order.steps:
        pair = (each.a, each.b)
        intent = failover.intent(fleet, pair)
        step = Decision(
            kind=_KIND_OF[each.origin],
            pair=pair,
            path=each.path,
            origin=each.origin,
            reason=order.reason,
            was=intent.trial_from or intent.path,
            automatic=order.automatic,
        )
        if not fleet.has(pair):
            gone.append(LeftOut(pair, Gone.PAIR))
        elif each.path not in fleet.paths_of(pair):
            gone.append(LeftOut(pair, Gone.PATH, each.path))
        elif taken(pair):
            gone.append(LeftOut(pair, Gone.MOVED))
        elif failover.trying(pair, each.path):
            begun.append(step)
        elif intent.trial_from:
            gone.append(LeftOut(pair, Gone.ON_TRIAL, intent.path))
        elif intent.path == each.path:
            moved += 1
        else:
            waiting.append(step)
    return Unfinished(tuple(begun), tuple(waiting), moved, tuple(gone))
