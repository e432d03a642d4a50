"""Where Kubernetes and vagus differ about a node."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from vagus_controller.records import Severity


class Kind(StrEnum):
    """From worst to least. Each comment says what `Difference.subjects` holds."""

    # The peers that cannot reach it; none: the node is down.
    UNREACHABLE = "ready-but-unreachable"
    # The nodes whose pods its pods cannot reach.
    PODS_UNREACHABLE = "pods-unreachable"
    # The nodes to whose pod networks it has no route.
    MISSING_ROUTE = "missing-route"
    NOT_READY = "reachable-but-not-ready"
    # Pod networks that no Node has.
    STALE_ROUTE = "stale-route"
    # Its addresses that fail with Tailscale.
    UNPROTECTED = "unprotected-address"
    NO_AGENT = "no-agent"


class Difference(NamedTuple):
    kind: Kind
    node: str
    subjects: tuple[str, ...] = ()

    @property
    def severity(self) -> Severity:
        if self.kind in (Kind.UNREACHABLE, Kind.PODS_UNREACHABLE, Kind.MISSING_ROUTE):
            return Severity.CRITICAL
        return Severity.INFO if self.kind is Kind.NO_AGENT else Severity.WARNING
