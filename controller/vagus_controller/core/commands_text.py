"""Replies to an operator's commands: refusals that suggest an alternative, and the results of dry runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal

from vagus_controller.core.failover.decision import Candidate, Decision, PlanSummary
from vagus_controller.core.failover.guards_text import describe_plan
from vagus_controller.core.failover.policy_text import limitation
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.moves.transaction import TRIAL_TIMEOUT_S, StepState
from vagus_controller.models.phrases import limit_lines
from vagus_controller.models.records import PlanRequest, Refused

NEEDS_REASON: Final = "a forced switchover requires a reason for the ledger"
NEEDS_PAIRS: Final = "specify pairs, or one of fleet, site and node"
_UNPROVEN: Final = {
    "switchover": "{why}. To move it anyway, force it and give a reason",
    "failback": "{why}. It fails back automatically once {path} is proven; or force a switchover",
    "approve": "the recommendation is out of date: {why}",
}


def unproven(command: Literal["switchover", "failback", "approve"], target: Candidate) -> str:
    return _UNPROVEN[command].format(why=limitation(target), path=target.link.path)


def unfit(targets: Mapping[Pair, Candidate], pairs: int) -> str:
    lines = [f"{'--'.join(pair)}: {limitation(target)}" for pair, target in targets.items()]
    return (
        f"{len(lines)} of {pairs} pairs should not move: {'; '.join(limit_lines(lines, 3))}. Select only the others, "
        "or force it and give a reason"
    )


def forced(step: Decision, target: Candidate) -> str:
    return f"{step.reason} (forced although {limitation(target)})"


def approved(waiting: Decision, reason: str) -> str:
    return f"approved{f' ({reason})' if reason else ''}: {waiting.reason}"


def overruled(who: str) -> str:
    return f"superseded by a request from {who}"


def not_recommended(pair: Pair, waiting: Decision | None) -> str:
    held = f"; it is waiting: {waiting.reason}" if waiting is not None else ""
    return f"nothing is recommended for {'--'.join(pair)}{held}. To move it, use a switchover"


def nothing_to_move(path: str, skipped: list[str]) -> str:
    return f"nothing to move to {path or 'primary'}: {'; '.join(limit_lines(skipped, 3)) or 'no pair selected'}"


def busy(plan: PlanSummary) -> str:
    return f"a plan is running ({describe_plan(plan)}): try again when it has finished; see `vagusctl plans`"


def on_trial(pair: Pair, plan: PlanSummary) -> str:
    return f"{'--'.join(pair)} is on trial ({describe_plan(plan)}): try again in a few seconds"


def needless_target(ask: PlanRequest) -> str:
    whole = "the fleet" if ask.scope else "named pairs"
    return f"a plan for {whole} takes no target: omit {ask.target!r}, or plan for that site or node"


def no_such_path(pair: Pair, path: str, paths: Sequence[str]) -> str:
    if not path:
        return f"{pair[0]} and {pair[1]} have no path in common: check the peers in their agent.toml"
    offered = ", ".join(paths) or "none configured at both ends"
    return f"{path!r} is not a path between {pair[0]} and {pair[1]}; available: {offered}"


def already_on_path(pair: Pair, path: str, *, failback: bool) -> str:
    return "--".join(pair) + (f" is already on primary ({path})" if failback else f" is already assigned to {path}")


def not_moved(pair: Pair, state: StepState, reason: str) -> str:
    return f"{'--'.join(pair)} was not moved ({state}): {reason}"


def not_leading(reason: str) -> str:
    return f"this controller is not the leader ({reason}): use the leading controller"


def checks(pairs: int, not_proven: int, nodes: int, silent: Sequence[str]) -> tuple[str, ...]:
    return (
        f"the new path is proven from both ends: {pairs - not_proven} of {pairs} pairs",
        f"silent: {', '.join(silent)}" if silent else f"both ends report: all {nodes} nodes",
        (
            f"each end verifies within {TRIAL_TIMEOUT_S:.0f} s that packets take the new path, and that passing "
            "service checks still pass"
        ),
    )


def stops(silent: Sequence[str], refusal: Refused | None) -> tuple[str, ...]:
    return (
        *([f"it would be refused: {refusal}"] if refusal else []),
        "a pair in the next stage whose path is no longer proven: later stages do not start",
        "a trial that either end cannot verify: its stage is rolled back, and later stages do not start",
        *(f"{node} is silent: the move would not wait for it" for node in silent),
    )
