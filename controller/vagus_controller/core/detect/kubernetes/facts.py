"""Data types for disagreements between Kubernetes and vagus about a node."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from vagus_controller.models.records import Severity


class DifferenceKind(StrEnum):
    """The kinds of disagreement, most serious first. The comments describe `Difference.subjects` for each kind."""

    # The subjects are the peers that cannot reach the node. No subjects means that the node is down.
    UNREACHABLE = "ready-but-unreachable"
    # The subjects are the nodes whose pods are unreachable from this node's pods.
    PODS_UNREACHABLE = "pods-unreachable"
    # The subjects are the nodes to whose pod networks this node has no route.
    MISSING_ROUTE = "missing-route"
    NOT_READY = "reachable-but-not-ready"
    # The subjects are routed pod networks that belong to no Kubernetes Node.
    STALE_ROUTE = "stale-route"
    # The subjects are the node's addresses that stop working when Tailscale fails.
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
