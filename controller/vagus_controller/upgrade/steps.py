"""Decides what an upgrade has left for the owner to do.

The steps follow from what the fleet reports now. They therefore also appear in a fleet that has skipped a release, and
vanish once they are done.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from vagus_controller.core.fleet.mesh import SMALL_FLEET_NODES
from vagus_controller.upgrade.advice import lacks_upgrade_command
from vagus_protocol.messages import AccessState, Report, UnprotectedCode
from vagus_protocol.upgrade_steps import FIRST_RELEASE_WITH_STEPS, UpgradeStepCode
from vagus_protocol.upgrades import is_older

# The vagus-names unit exists since this release.
_FIRST_WITH_NAMES: Final = "0.6"


class StepNode(NamedTuple):
    """What a node has reported. `version` is "" and `report` is None while they are unknown."""

    name: str
    version: str
    is_monitored: bool = False
    report: Report | None = None


class StepFleet(NamedTuple):
    """`first_version` is the release with which the controller first started, or "" if that was before 0.7."""

    version: str
    first_version: str
    nodes: Sequence[StepNode]
    offers_release: bool = True
    every_pair: bool = False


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
        can_download = fleet.offers_release and not lacks_upgrade_command(node.version)
        yield UpgradeStepCode.UPGRADE_NODES if can_download else UpgradeStepCode.REINSTALL_NODES
    if fleet.first_version == fleet.version:
        return
    if node.report is not None and UpgradeStepCode.REPAIR_FIREWALL in node.report.steps:
        yield UpgradeStepCode.REPAIR_FIREWALL
    if node.report is not None and UpgradeStepCode.WATCH_CONTAINERS in node.report.steps:
        yield UpgradeStepCode.WATCH_CONTAINERS
    # Setup has offered the other choices to a fleet that started later.
    if not is_older(fleet.first_version, FIRST_RELEASE_WITH_STEPS):
        return
    if node.is_monitored and fleet.every_pair and len(fleet.nodes) > SMALL_FLEET_NODES:
        yield UpgradeStepCode.FEW_PEERS
    if node.report is not None and not node.is_monitored:
        yield from _settings_left_off(node.version, node.report)


def _settings_left_off(version: str, report: Report) -> Iterator[UpgradeStepCode]:
    for finding in report.unprotected or ():
        # With ports or networks, vagus-names runs, but leaves those names out on purpose.
        is_names_off = finding.code == UnprotectedCode.NAMES_UNPROTECTED and not (finding.ports or finding.networks)
        if is_names_off and not is_older(version, _FIRST_WITH_NAMES):
            yield UpgradeStepCode.PROTECT_NAMES
        elif finding.code == UnprotectedCode.MASQUERADED:
            yield UpgradeStepCode.PROTECT_CONTAINERS
    if report.access is not None and report.access.state == AccessState.NOT_ENFORCED:
        yield UpgradeStepCode.ENFORCE_ACCESS
    if UpgradeStepCode.ALLOW_RESTARTS in report.steps and report.repair is not None and not report.repair.allowed:
        yield UpgradeStepCode.ALLOW_RESTARTS
