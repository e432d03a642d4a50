"""The reasons that the failover policy records: (reason, evidence) for a move, (reason, brief) for a hold."""

from __future__ import annotations

from collections.abc import Iterable

from vagus_controller.core.detect.link import text as link
from vagus_controller.core.detect.link.impairments import Impairment
from vagus_controller.core.detect.link.status import Judgement
from vagus_controller.core.failover import guards_text
from vagus_controller.core.failover.decision import Candidate, Decision, NoQuorum
from vagus_controller.core.failover.guards import Guard
from vagus_controller.models.durations import seconds

Move = tuple[str, tuple[str, ...]]
Hold = tuple[str, str]


def unproven(candidate: Candidate) -> str:
    """Explain why a candidate path is not proven, or return "" if it is."""
    if candidate.backs_off and (trial := candidate.trial) is not None:
        ago, left = seconds(trial.ago_s), seconds(trial.retry_s)
        return f"it failed its trial {ago} ago: {trial.reason}; retrying in {left}"
    return link.unproven(candidate.link)


def limitation(target: Candidate) -> str:
    return f"{target.link.path} is not proven between {' and '.join(target.link.pair)}, because {unproven(target)}"


def _trouble(here: Judgement, without_quorum: NoQuorum | None) -> tuple[str, ...]:
    if without_quorum is None:
        return link.failure(here)
    quorum, lasted_s = without_quorum
    return f"is {here.condition} and etcd has had no quorum for {lasted_s:.1f} s", link.describe(here)[0], quorum.reason


def escape(here: Judgement, target: Judgement, without_quorum: NoQuorum | None) -> Move:
    trouble = _trouble(here, without_quorum)
    if target.proven:
        return f"{here.path} {trouble[0]}; {target.path} is proven from both ends", trouble[1:]
    last_resort = f"{target.path} is the last resort, although it {link.FAILURE[target.usability]}"
    return f"{here.path} {trouble[0]}; {last_resort}", (*trouble[1:], link.unproven(target))


def stuck(here: Judgement, others: Iterable[Candidate], without_quorum: NoQuorum | None) -> Hold:
    why_not = "; ".join(f"{each.link.path} is not proven, because {unproven(each)}" for each in others)
    return (
        f"{here.path} {_trouble(here, without_quorum)[0]}, but {why_not or 'no other path is better'}",
        f"{here.path} {link.FAILURE.get(here.usability, 'is impaired')} and no other path is proven",
    )


def relief(here: Judgement, troubles: Iterable[Impairment], target: Judgement) -> Move:
    trouble = link.impairments(here.figures, troubles)
    evidence = tuple(f"{each.path}: {link.reading(each.figures.reading)}" for each in (here, target))
    return f"{here.path} {trouble}; {target.path} is proven and has been clearly better", evidence


def failback(path: str, good_s: float, comes_before: str) -> str:
    nearer = f", and is preferred to {comes_before}" if comes_before else ""
    return f"{path} has been proven from both ends for {seconds(good_s)}{nearer}"


def brief_outage(left: str, taken: str) -> str:
    return f"{left} was down briefly and the traffic has left it; {taken} is proven from both ends"


def adopted(node: str, peer: str, path: str, left: Judgement) -> Move:
    reason = f"{node} moved {peer} to {path} on its own: adopted"
    if not left.unusable:
        return reason, ()
    failure = link.failure(left)
    return f"{reason}; {left.path} {failure[0]}", failure[1:]


def reverted(node: str, peer: str, taken: Candidate, assigned: Judgement) -> str:
    path = taken.link.path
    why = "the policy is to revert" if taken.proven else f"{path} is not proven ({unproven(taken)})"
    return f"{node} moved {peer} to {path} on its own: reverted to {assigned.path}, {why}"


def stranded(node: str, peer: str, taken: Candidate) -> Hold:
    return (
        f"{node} moved {peer} to {taken.link.path} on its own, and neither path is proven: {unproven(taken)}",
        "an agent moved it on its own, and neither path is proven",
    )


def found(node: str, path: str, *, alone: bool) -> str:
    return f"{node} uses {path} {'on its own' if alone else 'already'}: adopted as is"


def rolled_back(path: str, reason: str) -> str:
    return f"the move to {path} was rolled back: {reason}"


def recommended(wish: Decision) -> Hold:
    return f"recommends {wish.kind} to {wish.path}: {wish.reason}", "waiting for an operator's approval"


def blocked(wish: Decision, guard: Guard) -> Hold:
    reason = f"{wish.kind} to {wish.path} blocked: {guards_text.describe(guard)}; needed because {wish.reason}"
    return reason, guards_text.brief(guard)
