"""Finds the nodes whose backup does not follow the tailnet's access rules, from the nodes' reports."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import StrEnum

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Access, AccessState


class AccessProblem(StrEnum):
    """What is wrong with the access rules on one node's backup, most urgent first."""

    FAILED = "failed"
    NO_RULES = "no-rules"
    UNREADABLE = "unreadable"
    NOT_ENFORCED = "not-enforced"
    UNKNOWN_RULES = "unknown-rules"
    UNMANAGED = "unmanaged"

    @property
    def severity(self) -> Severity:
        # vagus cannot see whether the operator has closed the ports in another network's own rules.
        return Severity.INFO if self is AccessProblem.UNMANAGED else Severity.WARNING


def find_problems(nodes: Iterable[NodeState]) -> dict[AccessProblem, dict[str, Access]]:
    """Map each problem to the nodes that have it, and each of those to its report. Both levels are sorted."""
    found: dict[AccessProblem, dict[str, Access]] = {}
    for node in nodes:
        if node.report is not None and (access := node.report.access) is not None:
            for problem in _problems(access):
                found.setdefault(problem, {})[node.name] = access
    return {problem: dict(sorted(found[problem].items())) for problem in AccessProblem if problem in found}


def is_closed(node: NodeState, path: str) -> bool:
    """Return whether the node's backup `path` admits only vagus' own ports, because the node has no rules."""
    access = node.report.access if node.report is not None else None
    return access is not None and access.state == AccessState.NO_RULES and path not in access.unmanaged_paths


def locks_out(fleet: Fleet, node: str, peer: str) -> bool:
    """Return whether the node's backups admit only vagus' own ports from `peer`, because Tailscale has locked it out.

    An old report counts too, because the rules stay in the kernel without the agent.
    """
    report = fleet.nodes[node].report if node in fleet.nodes else None
    if report is None or (access := report.access) is None or access.unmanaged_paths:
        return False
    return peer in access.unlisted_peers or peer in access.expired_peers


def locking_ends(fleet: Fleet, pair: Pair) -> tuple[str, ...]:
    """Return the nodes of the pair that lock the other one out. No traffic then passes in either direction."""
    return tuple(node for node, peer in (pair, pair[::-1]) if locks_out(fleet, node, peer))


def _problems(access: Access) -> Iterator[AccessProblem]:
    if access.kernel_error:
        yield AccessProblem.FAILED
    if access.state == AccessState.NO_RULES:
        yield AccessProblem.NO_RULES
    elif access.read_error:
        yield AccessProblem.UNREADABLE
    if access.state == AccessState.NOT_ENFORCED:
        yield AccessProblem.NOT_ENFORCED
    if access.unknown_rules and access.state == AccessState.ENFORCED:
        yield AccessProblem.UNKNOWN_RULES
    if access.unmanaged_paths:
        yield AccessProblem.UNMANAGED
