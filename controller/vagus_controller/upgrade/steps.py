"""Decides what an upgrade has left for the owner to do.

The steps follow from what the fleet reports now. They therefore also appear in a fleet that has skipped a release, and
vanish once they are done.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from vagus_protocol.messages import Report
from vagus_protocol.upgrade_steps import UpgradeStepCode
from vagus_protocol.upgrades import is_older


class StepNode(NamedTuple):
    """What a node has reported. `version` is "" and `report` is None while they are unknown."""

    name: str
    version: str
    report: Report | None = None


class StepFleet(NamedTuple):
    """`first_version` is the release with which the controller first started, or "" if that is unknown."""

    version: str
    first_version: str
    nodes: Sequence[StepNode]
    offers_release: bool = True


class RemainingStep(NamedTuple):
    """`nodes` are the nodes that the step concerns, sorted by name."""

    code: UpgradeStepCode
    nodes: tuple[str, ...]


def remaining_steps(fleet: StepFleet) -> list[RemainingStep]:
    """Return the steps, most urgent first."""
    found: dict[UpgradeStepCode, set[str]] = {}
    for node in fleet.nodes:
        for code in _node_steps(fleet, node):
            found.setdefault(code, set()).add(node.name)
    return [RemainingStep(code, tuple(sorted(found[code]))) for code in UpgradeStepCode if code in found]


def _node_steps(fleet: StepFleet, node: StepNode) -> Iterator[UpgradeStepCode]:
    # Builds of two commits differ only in a suffix that has no order, so any other build counts as outdated.
    if node.version not in ("", fleet.version) and not is_older(fleet.version, node.version):
        yield UpgradeStepCode.UPGRADE_NODES if fleet.offers_release else UpgradeStepCode.REINSTALL_NODES
    if fleet.first_version == fleet.version:
        return
    if node.report is not None:
        by_version = (UpgradeStepCode.UPGRADE_NODES, UpgradeStepCode.REINSTALL_NODES)
        yield from (code for code in UpgradeStepCode if code in node.report.steps and code not in by_version)
