"""Answers to an operator's commands: refusals with what to do instead, and dry runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal

from vagus_controller.core.failover.decision import Candidate, Decision, PlanSummary
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.moves.transaction import PATIENCE_S, StepState
from vagus_controller.records import PlanAsk, Refused
from vagus_controller.text import plans
from vagus_controller.text.phrases import some
from vagus_controller.text.policy import limitation

ASKED_FOR: Final = "asked for"
NEEDS_REASON: Final = "a forced switchover needs a reason: it is kept in the ledger"
NEEDS_PAIRS: Final = "name the pairs, or one of fleet, site and node"
_UNPROVEN: Final = {
    "switchover": "{why}. To move it all the same, force it and give a reason",
    "failback": "{why}. It fails back by itself once {path} is proven; or force a switchover to it",
    "approve": "the recommendation is out of date: {why}",
}


def unproven(command: Literal["switchover", "failback", "approve"], target: Candidate) -> str:
    return _UNPROVEN[command].format(why=limitation(target), path=target.link.path)


def unfit(targets: Mapping[Pair, Candidate], pairs: int) -> str:
    lines = [f"{'--'.join(pair)}: {limitation(target)}" for pair, target in targets.items()]
    return (
        f"{len(lines)} of {pairs} pairs should not move: {'; '.join(some(lines, 3))}. "
        "Name the others alone, or force it and give a reason"
    )


def forced(step: Decision, target: Candidate) -> str:
    return f"{step.reason} (forced although {limitation(target)})"


def approved(waiting: Decision, reason: str) -> str:
    return f"approved{f' ({reason})' if reason else ''}: {waiting.reason}"


def overruled(who: str) -> str:
    return f"{who} asked for something else"


def not_recommended(pair: Pair, waiting: Decision | None) -> str:
    held = f"; it waits: {waiting.reason}" if waiting is not None else ""
    return f"nothing is recommended for {'--'.join(pair)}{held}. To move it, use a switchover"


def nothing_to_move(path: str, skipped: list[str]) -> str:
    return f"there is nothing to move to {path or 'primary'}: {'; '.join(some(skipped, 3)) or 'no pair is chosen'}"


def busy(plan: PlanSummary) -> str:
    return f"a plan is under way ({plans.describe(plan)}): ask again when it has ended, `vagusctl plans` shows it"


def on_trial(pair: Pair, plan: PlanSummary) -> str:
    return f"{'--'.join(pair)} is on trial ({plans.describe(plan)}): ask again in a few seconds, when it is over"


def needless_target(ask: PlanAsk) -> str:
    whole = "the fleet" if ask.scope else "the pairs that are named"
    return f"a plan of {whole} has no target: leave {ask.target!r} out, or plan for that site or node"


def no_such_path(pair: Pair, path: str, paths: Sequence[str]) -> str:
    if not path:
        return f"{pair[0]} and {pair[1]} name no path in common: see the peers in their agent.toml"
    offered = ", ".join(paths) or "none that both ends name"
    return f"{path!r} is not a path between {pair[0]} and {pair[1]}; there are: {offered}"


def is_there(pair: Pair, path: str, *, failback: bool) -> str:
    return "--".join(pair) + (f" is on primary, {path}, already" if failback else f" is assigned to {path} already")


def not_moved(pair: Pair, state: StepState, reason: str) -> str:
    return f"{'--'.join(pair)} is not moved ({state}): {reason}"


def not_leading(reason: str) -> str:
    return f"this controller does not lead ({reason}): ask the one that does"


def checks(pairs: int, not_proven: int, nodes: int, silent: Sequence[str]) -> tuple[str, ...]:
    return (
        f"the new path is proven from both ends: {pairs - not_proven} of {pairs} pairs",
        f"silent: {', '.join(silent)}" if silent else f"both ends report: all {nodes} nodes",
        (
            f"each end verifies within {PATIENCE_S:.0f} s that packets go by the new path, "
            "and that the service checks that pass now still do"
        ),
    )


def stops(silent: Sequence[str], refusal: Refused | None) -> tuple[str, ...]:
    return (
        *([f"it would be refused: {refusal}"] if refusal else []),
        "a pair of the next stage whose path is not proven any more: later stages are not begun",
        "a trial that an end does not verify: its stage goes back, and later stages are not begun",
        *(f"{node} is silent: its answer would not be waited for" for node in silent),
    )
