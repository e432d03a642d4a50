"""The wording of the steps that are left after an upgrade."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from vagus_controller.models.phrases import count, join_and
from vagus_controller.models.upgrades import UpgradeStepView
from vagus_controller.upgrade.steps import RemainingStep
from vagus_protocol.upgrade_steps import REMEDIES, UpgradeStepCode

# A step names at most this many nodes, and otherwise counts them.
_NAMES_SHOWN: Final = 4
_TEXTS: Final = {
    UpgradeStepCode.REPAIR_FIREWALL: "Delete vagus' tables from the saved firewall on {nodes}, or it may not load at "
    "the next boot. To see how, run this {there}:",
    UpgradeStepCode.UPGRADE_NODES: "Upgrade {nodes} to {version}. Run this {there}:",
    UpgradeStepCode.REINSTALL_NODES: "Upgrade {nodes} to {version}. Copy the release {there_to}, and run this in its "
    "folder:",
    UpgradeStepCode.WATCH_CONTAINERS: "Let vagus watch the containers on {nodes}. Run this {there}:",
    UpgradeStepCode.WATCH_DISKS: "Let vagus watch the health of the disks on {nodes}. Run this {there}:",
    UpgradeStepCode.COUNT_UPDATES: "Let vagus count the pending updates on {nodes}. Run this {there}:",
}
_REMOTE_UPGRADE: Final = "For nodes that allow remote upgrades, you can run `sudo vagusctl upgrade` on the controller."


def describe(step: RemainingStep, version: str, joined_by_line: Collection[str]) -> UpgradeStepView:
    remedy, is_single = REMEDIES[step.code], len(step.nodes) == 1
    text = _TEXTS[step.code].format(
        nodes=join_and(list(step.nodes)) if len(step.nodes) <= _NAMES_SHOWN else count(len(step.nodes), "node"),
        version=version,
        there="there" if is_single else "on each",
        there_to="there" if is_single else "to each",
    )
    alternative = ""
    if remedy.ansible and any(name not in joined_by_line for name in step.nodes):
        alternative = f"With Ansible, {remedy.ansible} instead."
    elif step.code is UpgradeStepCode.UPGRADE_NODES and not is_single:
        alternative = _REMOTE_UPGRADE
    return UpgradeStepView(
        code=step.code.value, nodes=step.nodes, text=text, command=remedy.command, alternative=alternative
    )
