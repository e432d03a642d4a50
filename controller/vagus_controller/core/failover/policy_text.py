"""Text that explains the failover policy's decisions.

The explanation of a move is a `Move` tuple: a reason, and lines of evidence. The explanation of a blocked move is a
`Hold` tuple: a full reason, and a short version of the reason.

A move's reason is a clause that can follow "because". It is in the past tense, because it is still shown after the
fault has cleared. It names no node where possible, so that the timeline can group pairs that move for the same reason.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from vagus_controller.core.detect.link import text as link
from vagus_controller.core.detect.link.impairments import Impairment
from vagus_controller.core.detect.link.status import DEAD, LinkStatus
from vagus_controller.core.failover import guards_text
from vagus_controller.core.failover.decision import Candidate, Decision, NoQuorum
from vagus_controller.core.failover.early_return import DropAt
from vagus_controller.core.failover.guards import Guard
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import path_label, path_name
from vagus_protocol.durations import seconds
from vagus_protocol.usability import Usability

Move = tuple[str, tuple[str, ...]]
Hold = tuple[str, str]


def unproven(candidate: Candidate) -> str:
    """Explain why a candidate path is not proven (known to work). Return "" if the path is proven."""
    if candidate.backs_off and (trial := candidate.trial) is not None:
        ago, retry_in = seconds(trial.ago_s), seconds(trial.retry_s)
        return f"the last move to it failed {ago} ago: {trial.reason}. It can be retried in {retry_in}"
    return link.unproven(candidate.link)


def limitation(target: Candidate) -> str:
    name, nodes = path_name(target.link.path), " and ".join(node_labels(target.link.pair))
    return f"{name} is not proven between {nodes}, because {unproven(target)}"


def _trouble(current: LinkStatus, without_quorum: NoQuorum | None) -> Move:
    if without_quorum is None:
        return link.failure(current)
    quorum, lasted_s = without_quorum
    evidence = (link.describe(current)[0], f"no quorum for {seconds(lasted_s)}: {quorum.reason}")
    return f"etcd lost quorum while {path_name(current.path)} had a problem", evidence


def _proven(path: str) -> str:
    return f"{path_name(path)} was proven from both ends"


def escape(current: LinkStatus, target: LinkStatus, without_quorum: NoQuorum | None) -> Move:
    reason, evidence = _trouble(current, without_quorum)
    if target.proven:
        return reason, (*evidence, _proven(target.path))
    last_resort = f"{path_name(target.path)} was the last resort although it {link.FAILURE[target.usability]}"
    return f"{reason}, and {last_resort}", (*evidence, link.unproven(target))


def stuck(current: LinkStatus, others: Iterable[Candidate], without_quorum: NoQuorum | None) -> Hold:
    name, is_dead = path_name(current.path), current.condition in DEAD
    if reasons := ". Also, ".join(_cannot_take_over(each, also=is_dead) for each in others):
        reason = f"{_trouble(current, without_quorum)[0]}, but {reasons}"
    elif without_quorum is None:
        reason = f"{link.failure(current)[0]}, and there is no other path"
    else:
        why = "every path is down" if is_dead else "every path has a problem"
        reason = f"etcd lost quorum. vagus cannot restore it by moving traffic, because {why}"
    return reason, f"{name} {link.FAILURE.get(current.usability, 'is impaired')} and no other path is proven"


def _cannot_take_over(candidate: Candidate, *, also: bool) -> str:
    """Explain why traffic cannot move to a path. `also` is true if the path in use is down."""
    name = path_name(candidate.link.path)
    if candidate.link.usability is Usability.DEAD and not candidate.backs_off:
        down = f"{name} is {'also ' if also else ''}down and cannot take over"
        return ". ".join(filter(None, (down, link.obstacles(candidate.link))))
    return f"{name} cannot take over, because {unproven(candidate)}"


def relief(current: LinkStatus, troubles: Iterable[Impairment], target: LinkStatus) -> Move:
    trouble = link.impairments(current.figures, troubles, past=True)
    evidence = tuple(
        f"{path_label(status.path)}: {link.reading(status.figures.reading)}" for status in (current, target)
    )
    return f"{path_name(current.path)} {trouble}, and {path_name(target.path)} was clearly better", evidence


def hidden(path: str) -> Move:
    return f"{path_name(path)} was closed by Tailscale's access rules, which is not an outage", ()


def failback(path: str, good_s: float, comes_before: str) -> Move:
    nearer = f", and is preferred to {path_name(comes_before)}" if comes_before else ""
    return f"{path_name(path)} recovered{nearer}", (f"{_proven(path)} for {seconds(good_s)}",)


def dropping(path: str, drops: list[DropAt]) -> str:
    """Describe what `path` does to the traffic. `drops` must not be empty."""
    return f"{path_name(path)} {'drops' if drops[0].drop.certain else 'may drop'} part of the traffic"


def early_return(primary: str, current: str, drops: list[DropAt]) -> Move:
    evidence = dict.fromkeys(f"{node_label(each.node)} reports {each.drop.code}" for each in drops)
    verb = "dropped" if drops[0].drop.certain else "may have dropped"
    reason = f"{path_name(primary)} worked, and {path_name(current)} {verb} part of the traffic"
    return reason, (_proven(primary), *evidence)


def brief_outage(old_path: str, chosen: str) -> Move:
    evidence = ("it was down only briefly, but an agent had already moved the traffic", _proven(chosen))
    return link.past_failure(old_path, Usability.DEAD), evidence


def adopted(node: str, path: str, old_path: LinkStatus, *, after_outage: bool) -> Move:
    """Explain a move that `node` made on its own. `after_outage` is true if `old_path` was reported down lately."""
    on_its_own = _on_its_own(node, path)
    if old_path.unusable:
        reason, evidence = link.failure(old_path)
        return reason, (on_its_own, *evidence)
    if after_outage:
        return link.past_failure(old_path.path, Usability.DEAD), (on_its_own,)
    return f"{node_label(node)} found a fault on {path_name(old_path.path)}", (on_its_own,)


def _on_its_own(node: str, path: str) -> str:
    return f"{node_label(node)} had moved the traffic to {path_name(path)} on its own"


def reverted(node: str, chosen: Candidate) -> Move:
    on_its_own = _on_its_own(node, chosen.link.path)
    if chosen.proven:
        return f"{on_its_own}, and failover.adopt_reflex is false", ()
    return f"{on_its_own}, but that path was not proven", (unproven(chosen),)


def stranded(node: str, chosen: Candidate) -> Hold:
    return (
        f"{_on_its_own(node, chosen.link.path)}, and neither path is proven: {unproven(chosen)}",
        "an agent moved the traffic on its own, and neither path is proven",
    )


def found(node: str, path: str, *, alone: bool) -> str:
    node = node_label(node)
    return f"{node} had already failed over on its own" if alone else f"{node} was already using {path_name(path)}"


def rolled_back(path: str, reason: str) -> str:
    return f"the move to {path_name(path)} was rolled back, because {reason}"


def recommended(proposal: Decision, sessions: Sequence[UnprotectedAt] = ()) -> Hold:
    reason = f"{proposal.reason}, so vagus recommends moving to {path_name(proposal.path)}"
    if sessions:
        reason += f", but {guards_text.would_reset(sessions)}"
    return reason, "waiting for an operator's approval"


def blocked(proposal: Decision, guard: Guard) -> Hold:
    reason = f"{proposal.reason}, but the move to {path_name(proposal.path)} is blocked, because "
    return reason + guards_text.describe(guard), guards_text.brief(guard)
