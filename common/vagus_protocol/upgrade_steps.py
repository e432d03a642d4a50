"""The steps that an upgrade can leave for the owner, and their commands. The node and the controller both show them."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from vagus_protocol.workloads import WATCH_COMMAND


class UpgradeStepCode(StrEnum):
    """The steps, most urgent first. Codes are sent as text, because later releases may add more."""

    # The saved firewall contains vagus' tables, so the host may boot without it.
    REPAIR_FIREWALL = "repair-firewall"
    UPGRADE_NODES = "upgrade-nodes"
    # The same, if the controller offers no release to download.
    REINSTALL_NODES = "reinstall-nodes"
    WATCH_CONTAINERS = "watch-containers"
    WATCH_DISKS = "watch-disks"
    COUNT_UPDATES = "count-updates"


class StepRemedy(NamedTuple):
    """`ansible` says what to do instead on a host that Ansible manages. It is "" if `command` applies there too."""

    command: str
    ansible: str = ""


_ROLLOUT: Final = "run `ansible-playbook rollout.yml`"
REMEDIES: Final[Mapping[UpgradeStepCode, StepRemedy]] = {
    UpgradeStepCode.REPAIR_FIREWALL: StepRemedy("sudo vagus-agent doctor"),
    UpgradeStepCode.UPGRADE_NODES: StepRemedy("sudo vagus-agent upgrade", _ROLLOUT),
    UpgradeStepCode.REINSTALL_NODES: StepRemedy("sudo ./install-release --release . --upgrade", _ROLLOUT),
    UpgradeStepCode.WATCH_CONTAINERS: StepRemedy(
        WATCH_COMMAND, "set `vagus_watch_containers: true` and run `site.yml`"
    ),
    UpgradeStepCode.WATCH_DISKS: StepRemedy(
        "sudo vagus-agent setup --watch-disks", "set `vagus_watch_disks: true` and run `site.yml`"
    ),
    UpgradeStepCode.COUNT_UPDATES: StepRemedy("sudo vagus-agent setup", "run `site.yml`"),
}
