"""Replies to an operator's commands: refusals that suggest an alternative, and the results of dry runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal

from vagus_controller.core.failover.decision import Candidate, Decision, PlanSummary
from vagus_controller.core.failover.guards_text import describe_plan
from vagus_controller.core.failover.policy_text import limitation
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.mesh import SMALL_FLEET_NODES
from vagus_controller.core.moves.transaction import TRIAL_TIMEOUT_S, StepState
from vagus_controller.models.labels import node_labels
from vagus_controller.models.phrases import limit_lines, pair_name, path_name
from vagus_controller.models.records import PlanRequest, Refused

NEEDS_REASON: Final = "a forced switchover requires a reason for the ledger"
NEEDS_PAIRS: Final = "specify pairs, or one of fleet, site and node"
_UNPROVEN: Final = {
    "switchover": "{why}. To move it anyway, force it and give a reason",
    "failback": "{why}. Traffic moves back automatically once {path} is proven. To move it now, force a switchover",
    "approve": "the recommendation is out of date: {why}",
}


def unproven(command: Literal["switchover", "failback", "approve"], target: Candidate) -> str:
    return _UNPROVEN[command].format(why=limitation(target), path=path_name(target.link.path))


def unfit(targets: Mapping[Pair, Candidate], pairs: int) -> str:
    lines = [limitation(target) for target in targets.values()]
    return (
        f"{len(lines)} of {pairs} pairs should not move: {'; '.join(limit_lines(lines, 3))}. "
        "Select only the others, or force it and give a reason"
    )


def forced(step: Decision, target: Candidate) -> str:
    return f"{step.reason}. The move was forced although {limitation(target)}"


def approved(waiting: Decision, reason: str) -> str:
    return f"{waiting.reason}. An operator approved the move" + (f" ({reason})" if reason else "")


def overruled(who: str) -> str:
    return f"a request from {who} superseded it"


def not_recommended(pair: Pair, waiting: Decision | None) -> str:
    held = f": {waiting.reason}" if waiting is not None else ""
    return f"nothing is recommended for {pair_name(pair)}{held}. To move it, use a switchover"


def nothing_to_move(path: str, skipped: list[str]) -> str:
    action = f"move to {path_name(path)}" if path else "fail back"
    return f"nothing to {action}: {'; '.join(limit_lines(skipped, 3)) or 'no pair selected'}"


def busy(plan: PlanSummary) -> str:
    return f"a plan is running ({describe_plan(plan)}). Try again when `sudo vagusctl plans` shows that it has finished"


def on_trial(pair: Pair, plan: PlanSummary) -> str:
    return f"{pair_name(pair)} is being moved ({describe_plan(plan)}). Try again in a few seconds"


def needless_target(ask: PlanRequest) -> str:
    whole = "the fleet" if ask.scope else "named pairs"
    return f"a plan for {whole} takes no target: omit {ask.target!r}, or plan for that site or node"


def no_such_path(pair: Pair, path: str, paths: Sequence[str]) -> str:
    if not path:
        return f"{' and '.join(node_labels(pair))} have no path in common: check the peers in their agent.toml"
    offered = ", ".join(paths) or "none configured at both ends"
    return f"{path!r} is not a path between {' and '.join(node_labels(pair))}; available: {offered}"


def already_on_path(pair: Pair, path: str) -> str:
    return f"{pair_name(pair)} is already on {path_name(path)}"


def not_moved(pair: Pair, state: StepState, reason: str) -> str:
    return f"{pair_name(pair)} was not moved ({state}): {reason}"


def not_leading(reason: str) -> str:
    return f"this controller is not the leader ({reason}): use the leading controller"


def checks(pairs: int, not_proven: int, nodes: int, silent: Sequence[str]) -> tuple[str, ...]:
    reporting = f"not reporting, so the move would not wait for them: {', '.join(node_labels(silent))}"
    return (
        f"the new path is proven from both ends for {pairs - not_proven} of {pairs} pairs",
        reporting if silent else f"all {nodes} nodes are reporting",
        (
            f"each end verifies within {TRIAL_TIMEOUT_S:.0f} s that packets take the new path, and that passing "
            "service checks still pass"
        ),
        "if a pair's new path is no longer proven, its stage and later stages do not start",
        "if a node cannot verify a move, its stage is rolled back and later stages do not start",
    )


def stops(refusal: Refused | None) -> tuple[str, ...]:
    return (f"it would be refused: {refusal}",) if refusal else ()


def peers_chosen(*, every_pair: bool) -> str:
    if every_pair:
        return "monitored nodes probe every other node"
    return f"monitored nodes probe only a few peers while the fleet has more than {SMALL_FLEET_NODES} nodes"
