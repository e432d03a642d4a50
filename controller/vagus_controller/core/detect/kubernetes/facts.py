"""Data types for disagreements between Kubernetes and vagus about a node."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from vagus_controller.models.records import Severity


class DifferenceKind(StrEnum):
    """The ways in which Kubernetes and vagus can disagree about a node, most serious first.

    The comments below say what `Difference.subjects` lists for each kind.
    """

    # `subjects` lists the peers that cannot reach the node. It is empty if the node is down.
    UNREACHABLE = "ready-but-unreachable"
    # `subjects` lists the nodes whose pods cannot be reached from this node's pods.
    PODS_UNREACHABLE = "pods-unreachable"
    # `subjects` lists the nodes to whose pod networks this node has no route.
    MISSING_ROUTE = "missing-route"
    NOT_READY = "reachable-but-not-ready"
    # `subjects` lists pod networks that this node has routes to, but that belong to no Kubernetes Node.
    STALE_ROUTE = "stale-route"
    # `subjects` lists the node's addresses that stop working when Tailscale fails.
    UNPROTECTED = "unprotected-address"
    NO_AGENT = "no-agent"


class Difference(NamedTuple):
    kind: DifferenceKind
    node: str
    subjects: tuple[str, ...] = ()

    @property
    def severity(self) -> Severity:
        if self.kind in (DifferenceKind.UNREACHABLE, DifferenceKind.PODS_UNREACHABLE, DifferenceKind.MISSING_ROUTE):
            return Severity.CRITICAL
        return Severity.INFO if self.kind is DifferenceKind.NO_AGENT else Severity.WARNING
