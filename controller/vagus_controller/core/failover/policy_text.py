"""Text that explains the failover policy's decisions.

The explanation of a move is a `Move` tuple: a reason, and lines of evidence. The explanation of a blocked move is a
`Hold` tuple: a full reason, and a short version of the reason.
"""

from __future__ import annotations

from collections.abc import Iterable

from vagus_controller.core.detect.link import text as link
from vagus_controller.core.detect.link.impairments import Impairment
from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.failover import guards_text
from vagus_controller.core.failover.decision import Candidate, Decision, NoQuorum
from vagus_controller.core.failover.guards import Guard
from vagus_controller.models.durations import seconds

Move = tuple[str, tuple[str, ...]]
Hold = tuple[str, str]


def unproven(candidate: Candidate) -> str:
    """Explain why a candidate path is not proven (known to work). Return "" if the path is proven."""
    if candidate.backs_off and (trial := candidate.trial) is not None:
        ago, retry_in = seconds(trial.ago_s), seconds(trial.retry_s)
        return f"it failed its trial {ago} ago: {trial.reason}; retrying in {retry_in}"
    return link.unproven(candidate.link)


def limitation(target: Candidate) -> str:
    return f"{target.link.path} is not proven between {' and '.join(target.link.pair)}, because {unproven(target)}"


def _trouble(current: LinkStatus, without_quorum: NoQuorum | None) -> tuple[str, ...]:
    if without_quorum is None:
        return link.failure(current)
    quorum, lasted_s = without_quorum
    return (
        f"is {current.condition} and etcd has had no quorum for {lasted_s:.1f} s",
        link.describe(current)[0],
        quorum.reason,
    )


def escape(current: LinkStatus, target: LinkStatus, without_quorum: NoQuorum | None) -> Move:
    trouble = _trouble(current, without_quorum)
    if target.proven:
        return f"{current.path} {trouble[0]}; {target.path} is proven from both ends", trouble[1:]
    last_resort = f"{target.path} is the last resort, although it {link.FAILURE[target.usability]}"
    return f"{current.path} {trouble[0]}; {last_resort}", (*trouble[1:], link.unproven(target))


def stuck(current: LinkStatus, others: Iterable[Candidate], without_quorum: NoQuorum | None) -> Hold:
    reasons = "; ".join(f"{candidate.link.path} is not proven, because {unproven(candidate)}" for candidate in others)
    return (
        f"{current.path} {_trouble(current, without_quorum)[0]}, but {reasons or 'no other path is better'}",
        f"{current.path} {link.FAILURE.get(current.usability, 'is impaired')} and no other path is proven",
    )


def relief(current: LinkStatus, troubles: Iterable[Impairment], target: LinkStatus) -> Move:
    trouble = link.impairments(current.figures, troubles)
    evidence = tuple(f"{status.path}: {link.reading(status.figures.reading)}" for status in (current, target))
    return f"{current.path} {trouble}; {target.path} is proven and has been clearly better", evidence


def failback(path: str, good_s: float, comes_before: str) -> str:
    nearer = f", and is preferred to {comes_before}" if comes_before else ""
    return f"{path} has been proven from both ends for {seconds(good_s)}{nearer}"


def brief_outage(old_path: str, chosen: str) -> str:
    return f"{old_path} was down briefly and the traffic has left it; {chosen} is proven from both ends"


def adopted(node: str, peer: str, path: str, old_path: LinkStatus) -> Move:
    reason = f"{node} moved {peer} to {path} on its own: adopted"
    if not old_path.unusable:
        return reason, ()
    failure = link.failure(old_path)
    return f"{reason}; {old_path.path} {failure[0]}", failure[1:]


def reverted(node: str, peer: str, chosen: Candidate, assigned: LinkStatus) -> str:
    path = chosen.link.path
    reason = "the policy is to revert" if chosen.proven else f"{path} is not proven ({unproven(chosen)})"
    return f"{node} moved {peer} to {path} on its own: reverted to {assigned.path}, {reason}"


def stranded(node: str, peer: str, chosen: Candidate) -> Hold:
    return (
        f"{node} moved {peer} to {chosen.link.path} on its own, and neither path is proven: {unproven(chosen)}",
        "an agent moved it on its own, and neither path is proven",
    )


def found(node: str, path: str, *, alone: bool) -> str:
    return f"{node} uses {path} {'on its own' if alone else 'already'}: adopted as is"


def rolled_back(path: str, reason: str) -> str:
    return f"the move to {path} was rolled back: {reason}"


def recommended(proposal: Decision) -> Hold:
    return f"recommends {proposal.kind} to {proposal.path}: {proposal.reason}", "waiting for an operator's approval"


def blocked(proposal: Decision, guard: Guard) -> Hold:
    reason = (
        f"{proposal.kind} to {proposal.path} blocked: {guards_text.describe(guard)}; needed because {proposal.reason}"
    )
    return reason, guards_text.brief(guard)
