"""Finds what an upgrade has left for the owner to do on this node. Only reads files.

The previous release's program runs an upgrade, but it starts the new release's install-release and prints that script's
notes. The script therefore runs this module: `python -m vagus_agent.diagnostics.upgrade_steps`.

The agent also reports the steps, so that the controller can list them for the whole fleet.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.diagnostics import saved_firewall
from vagus_agent.upkeep.drives import find_drives
from vagus_protocol import workloads
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import Report
from vagus_protocol.upgrade_steps import REMEDIES, UpgradeStepCode
from vagus_runtime import threads

_ETC: Final = Path("/etc")
# The agent skips larger firewall files, such as block lists, to stay within its memory limit.
_MAX_FIREWALL_BYTES: Final = 2 << 20
_NOTES: Final = {
    UpgradeStepCode.WATCH_CONTAINERS: "vagus does not watch the containers here. To watch them",
    UpgradeStepCode.WATCH_DISKS: "vagus does not watch the health of the disks here. To watch it",
    UpgradeStepCode.COUNT_UPDATES: "vagus does not count the pending updates here yet. To count them",
}
_NODES_COME_NEXT: Final = "the nodes come next. To see what is left to do, run `sudo vagusctl upgrade --steps`"


class _InstalledBy(msgspec.Struct):
    """The part of the installer's record that lists the services that Ansible manages."""

    ansible: list[str] = []


def _is_undecided(etc: Path, subject: str) -> bool:
    has_answered = any((etc / "vagus" / name).exists() for name in (f"watch-{subject}", f"{subject}-answered"))
    return not has_answered and (etc / "systemd/system/vagus-agent.service").exists()


def _containers_are_undecided(etc: Path) -> bool:
    has_runtime = any((etc.parent / file.lstrip("/")).exists() for file in workloads.RUNTIME_PROGRAMS)
    return has_runtime and _is_undecided(etc, "containers")


def _disks_are_undecided(etc: Path) -> bool:
    # A container sees its host's drives.
    is_container = (etc.parent / "run/systemd/container").exists()
    return not is_container and any(find_drives(str(etc.parent).rstrip("/"))) and _is_undecided(etc, "disks")


def _lacks_unit_for_updates(etc: Path) -> bool:
    """An upgrade adds no unit."""
    is_set_up = (etc / "vagus/installed.json").exists() and (etc / "systemd/system/vagus-agent.service").exists()
    return is_set_up and not (etc / "systemd/system/vagus-updates.socket").exists()


def _firewall_has_saved_tables(etc: Path) -> bool:
    return bool(saved_firewall.check(etc / saved_firewall.FILE.name, max_bytes=_MAX_FIREWALL_BYTES))


_CHECKS: Final[Mapping[UpgradeStepCode, Callable[[Path], bool]]] = {
    UpgradeStepCode.REPAIR_FIREWALL: _firewall_has_saved_tables,
    UpgradeStepCode.WATCH_CONTAINERS: _containers_are_undecided,
    UpgradeStepCode.WATCH_DISKS: _disks_are_undecided,
    UpgradeStepCode.COUNT_UPDATES: _lacks_unit_for_updates,
}


def find(codes: Collection[UpgradeStepCode], etc: Path = _ETC) -> tuple[UpgradeStepCode, ...]:
    """Return those of `codes` that are still to be done."""
    return tuple(code for code in codes if _CHECKS[code](etc))


def notes(etc: Path = _ETC) -> list[str]:
    """Return the lines to print after an upgrade. install-release checks the firewall itself."""
    try:
        by_ansible = bool(from_json((etc / "vagus/installed.json").read_bytes(), _InstalledBy).ansible)
    except (OSError, msgspec.MsgspecError):
        by_ansible = False
    lines = []
    for code in find(_NOTES, etc):
        remedy = REMEDIES[code]
        how = remedy.ansible if by_ansible and remedy.ansible else f"run `{remedy.command}`"
        lines.append(f"{_NOTES[code]}, {how}")
    # Ansible upgrades the nodes in the same run.
    if (etc / "vagus/controller.toml").exists() and not by_ansible:
        lines.append(_NODES_COME_NEXT)
    return lines


class PendingSteps(Component):
    """Holds the steps for the agent's reports. The other steps follow from what the reports already contain."""

    def __init__(self, etc: Path = _ETC) -> None:
        self._etc = etc
        self.codes: tuple[UpgradeStepCode, ...] = ()

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, steps=self.codes)

    async def run(self) -> None:
        """Look for steps once, because every upgrade restarts the agent. Then check only those that were found."""
        wanted: Collection[UpgradeStepCode] = tuple(_CHECKS)
        timer = ticks.Wakeup()
        while True:
            with suppress(OSError):
                wanted = self.codes = await threads.run("steps", partial(find, wanted, self._etc))
            await timer.wait(periods.UPGRADE_STEPS_S if wanted else inf)


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in notes())
