"""Works out which moves were left unfinished when the leader changed or the controller restarted.

There are two sources: the plan that the previous leader published (`leader/orders.py`), and the paths that the previous
leader assigned to the nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from vagus_controller.core.failover.guards_text import describe_plan
from vagus_controller.core.failover.policy import Decision, DecisionKind, FailoverPolicy, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves import plans_text as text
from vagus_controller.core.moves.facts import SkippedStep, SkipReason
from vagus_controller.core.moves.transaction import PlanRun
from vagus_protocol.messages import Origin, PlanOrder, StepOrder

# Maximum length of a text field in a plan that is published for the next leader.
_MAX_TEXT_LENGTH: Final = 1000
_KIND_BY_ORIGIN: Final[dict[Origin, DecisionKind]] = {
    "default": "failback",
    "auto": "failover",
    "operator": "switchover",
    "reflex": "adopt",
}


class Unfinished(NamedTuple):
    """The unfinished part of a previous leader's plan.

    `on_trial` holds the moves that are still being verified. `waiting` holds the moves that have not started. `moved`
    is the number of pairs that were already moved. `skipped` holds the moves that are no longer possible, with the
    reasons.
    """

    on_trial: tuple[Decision, ...]
    waiting: tuple[Decision, ...]
    moved: int
    skipped: tuple[SkippedStep, ...]


def plan_order(run: PlanRun) -> PlanOrder:
    """Return a running plan in the form that is published for the next leader."""
    plan = run.plan
    # After a failed trial, the next leader must not start another stage either.
    unfinished = ("on trial",) if run.failure else ("waits", "on trial")
    return PlanOrder(
        who=plan.who[:_MAX_TEXT_LENGTH],
        what=describe_plan(plan.summary)[:_MAX_TEXT_LENGTH],
        reason=plan.reason[:_MAX_TEXT_LENGTH],
        automatic=plan.automatic,
        force=plan.force,
        count=plan.count,
        done=run.done,
        steps=tuple(
            StepOrder(*step.pair, step.path, step.origin)
            for step in plan.steps
            if run.states[step.pair][0] in unfinished
        ),
    )


def open_trials(failover: FailoverPolicy) -> list[Decision]:
    """Return a plan step for each move that was still being verified, so that the verification can continue."""
    return [
        Decision(
            kind=_KIND_BY_ORIGIN[intent.origin],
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


def remaining_work(
    order: PlanOrder, fleet: Fleet, failover: FailoverPolicy, is_claimed: Callable[[Pair], bool]
) -> Unfinished:
    """Work out what remains of a previous leader's plan.

    `is_claimed(pair)` returns whether another plan is already moving the pair.
    """
    on_trial, waiting, skipped, moved = [], [], [], order.done
    for step_order in order.steps:
        pair = (step_order.a, step_order.b)
        intent = failover.intent(fleet, pair)
        step = Decision(
            kind=_KIND_BY_ORIGIN[step_order.origin],
            pair=pair,
            path=step_order.path,
            origin=step_order.origin,
            reason=order.reason,
            was=intent.trial_from or intent.path,
            automatic=order.automatic,
        )
        if not fleet.has(pair):
            skipped.append(SkippedStep(pair, SkipReason.PAIR))
        elif step_order.path not in fleet.paths_of(pair):
            skipped.append(SkippedStep(pair, SkipReason.PATH, step_order.path))
        elif is_claimed(pair):
            skipped.append(SkippedStep(pair, SkipReason.MOVED))
        elif failover.is_trying(pair, step_order.path):
            on_trial.append(step)
        elif intent.trial_from:
            skipped.append(SkippedStep(pair, SkipReason.ON_TRIAL, intent.path))
        elif intent.path == step_order.path:
            moved += 1
        else:
            waiting.append(step)
    return Unfinished(tuple(on_trial), tuple(waiting), moved, tuple(skipped))
