"""The steps that an upgrade can leave for the owner, and their commands. The node and the controller both show them."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from vagus_protocol.workloads import WATCH_COMMAND

# Earlier releases did not show these steps, so a fleet that comes from one of them may have missed any.
FIRST_RELEASE_WITH_STEPS: Final = "0.7"


class UpgradeStepCode(StrEnum):
    """The steps, most urgent first. Codes are sent as text, because later releases may add more."""

    # The saved firewall contains vagus' tables, so the host may boot without it.
    REPAIR_FIREWALL = "repair-firewall"
    UPGRADE_NODES = "upgrade-nodes"
    # The same, for nodes whose release has no `vagus-agent upgrade`.
    REINSTALL_NODES = "reinstall-nodes"
    PROTECT_NAMES = "protect-names"
    ENFORCE_ACCESS = "enforce-access"
    PROTECT_CONTAINERS = "protect-containers"
    WATCH_CONTAINERS = "watch-containers"
    FEW_PEERS = "few-peers"
    ALLOW_RESTARTS = "allow-restarts"


class StepRemedy(NamedTuple):
    """`ansible` says what to do instead on a host that Ansible manages. It is "" if `command` applies there too."""

    command: str
    ansible: str = ""


_ROLLOUT: Final = "run `ansible-playbook rollout.yml`"
REMEDIES: Final[Mapping[UpgradeStepCode, StepRemedy]] = {
    UpgradeStepCode.REPAIR_FIREWALL: StepRemedy("sudo vagus-agent doctor"),
    UpgradeStepCode.UPGRADE_NODES: StepRemedy("sudo vagus-agent upgrade", _ROLLOUT),
    UpgradeStepCode.REINSTALL_NODES: StepRemedy("sudo ./install-release --release . --upgrade", _ROLLOUT),
    UpgradeStepCode.PROTECT_NAMES: StepRemedy("sudo systemctl enable --now vagus-names"),
    UpgradeStepCode.ENFORCE_ACCESS: StepRemedy(
        "sudo vagus-agent enforce-access", "set `vagus_enforce_access: true` and run `site.yml`"
    ),
    UpgradeStepCode.PROTECT_CONTAINERS: StepRemedy(
        "sudo systemctl restart vagus-agent", "set `vagus_snat_containers: true` and run `site.yml`"
    ),
    UpgradeStepCode.WATCH_CONTAINERS: StepRemedy(
        WATCH_COMMAND, "set `vagus_watch_containers: true` and run `site.yml`"
    ),
    UpgradeStepCode.FEW_PEERS: StepRemedy("sudo vagusctl nodes peers few"),
    UpgradeStepCode.ALLOW_RESTARTS: StepRemedy(
        "sudo vagus-agent setup --repair-tailscale", "set `vagus_repair_tailscale: true` and run `site.yml`"
    ),
}
