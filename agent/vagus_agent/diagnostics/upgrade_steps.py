"""Finds what an upgrade has left for the owner to do on this node. Only reads files.

The previous release's program runs an upgrade, but it starts the new release's install-release and prints that script's
notes. The script therefore runs this module: `python -m vagus_agent.diagnostics.upgrade_steps OLD_VERSION`.

The agent also reports the steps, so that the controller can list them for the whole fleet.
"""

from __future__ import annotations

import sys
import tomllib
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from math import inf
from pathlib import Path
from typing import Any, Final

import msgspec

from vagus_agent.diagnostics import saved_firewall
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_agent.schedule import periods, ticks
from vagus_protocol import workloads
from vagus_protocol.json_text import from_json
from vagus_protocol.upgrade_steps import FIRST_RELEASE_WITH_STEPS, REMEDIES, UpgradeStepCode
from vagus_protocol.upgrades import is_older
from vagus_runtime import text, threads

_ETC: Final = Path("/etc")
# The agent skips larger firewall files, such as block lists, to stay within its memory limit.
_MAX_FIREWALL_BYTES: Final = 2 << 20
_NOTES: Final = {
    UpgradeStepCode.PROTECT_NAMES: "MagicDNS names stop working here while Tailscale is down. To protect them",
    UpgradeStepCode.ENFORCE_ACCESS: "the backup does not apply the tailnet's access rules here. To apply them",
    UpgradeStepCode.WATCH_CONTAINERS: "vagus does not watch the containers here. To watch them",
    UpgradeStepCode.ALLOW_RESTARTS: "vagus can restart a stuck tailscaled, which is optional. To allow that here",
}
# The release that introduced a step, if that was after `FIRST_RELEASE_WITH_STEPS`.
_SINCE: Final = {UpgradeStepCode.WATCH_CONTAINERS: workloads.FIRST_RELEASE}
_NODES_COME_NEXT: Final = "the nodes come next. To see what is left to do, run `sudo vagusctl upgrade --steps`"


class _InstalledBy(msgspec.Struct):
    """The part of the installer's record that lists the services that Ansible manages."""

    ansible: list[str] = []


def _failover_settings(etc: Path) -> Mapping[str, Any]:
    """Return agent.toml if this is an installed node that fails over from Tailscale, and {} otherwise."""
    with suppress(OSError, ValueError, AttributeError):
        settings = tomllib.loads(text.decode((etc / "vagus/agent.toml").read_bytes()))
        is_installed = (etc / "systemd/system/vagus-agent.service").exists()
        has_tailscale = isinstance(settings.get("tailscale"), dict)
        if is_installed and has_tailscale and settings.get("steering", {}).get("enabled", True):
            return settings
    return {}


def _names_are_off(etc: Path) -> bool:
    units = etc / "systemd/system"
    is_off = (units / "vagus-names.service").is_file() and not any(units.glob("*.wants/vagus-names.service"))
    # MagicDNS names resolve to Tailscale addresses, so they help in an outage only if those addresses fail over.
    addresses = _failover_settings(etc).get("addresses", ())
    return is_off and any(in_tailscale_range(ip_network(address)) for address in addresses)


def _access_is_off(etc: Path) -> bool:
    settings = _failover_settings(etc)
    has_tunnel = any("tunnel" in path for path in settings.get("paths", ()))
    return has_tunnel and "enforce_access" not in settings["tailscale"]


def _restarts_are_undecided(etc: Path) -> bool:
    settings = _failover_settings(etc)
    has_answered = any((etc / "vagus" / name).exists() for name in ("repair-tailscale", "repair-answered"))
    return bool(settings) and "repair" not in settings["tailscale"] and not has_answered


def _containers_are_undecided(etc: Path) -> bool:
    has_runtime = any((etc.parent / file.lstrip("/")).exists() for file in workloads.RUNTIME_PROGRAMS)
    has_answered = any((etc / "vagus" / name).exists() for name in ("watch-containers", "containers-answered"))
    return has_runtime and not has_answered and (etc / "systemd/system/vagus-agent.service").exists()


def _firewall_has_saved_tables(etc: Path) -> bool:
    return bool(saved_firewall.check(etc / saved_firewall.FILE.name, max_bytes=_MAX_FIREWALL_BYTES))


_CHECKS: Final[Mapping[UpgradeStepCode, Callable[[Path], bool]]] = {
    UpgradeStepCode.REPAIR_FIREWALL: _firewall_has_saved_tables,
    UpgradeStepCode.PROTECT_NAMES: _names_are_off,
    UpgradeStepCode.ENFORCE_ACCESS: _access_is_off,
    UpgradeStepCode.WATCH_CONTAINERS: _containers_are_undecided,
    UpgradeStepCode.ALLOW_RESTARTS: _restarts_are_undecided,
}


def find(codes: Collection[UpgradeStepCode], etc: Path = _ETC) -> tuple[UpgradeStepCode, ...]:
    """Return those of `codes` that are still to be done."""
    return tuple(code for code in codes if _CHECKS[code](etc))


def notes(old_version: str, etc: Path = _ETC) -> list[str]:
    """Return the lines to print after an upgrade from `old_version`. install-release checks the firewall itself."""
    try:
        by_ansible = bool(from_json((etc / "vagus/installed.json").read_bytes(), _InstalledBy).ansible)
    except (OSError, msgspec.MsgspecError):
        by_ansible = False
    lines = []
    new = [code for code in _NOTES if is_older(old_version, _SINCE.get(code, FIRST_RELEASE_WITH_STEPS))]
    for code in find(new, etc):
        remedy = REMEDIES[code]
        how = remedy.ansible if by_ansible and remedy.ansible else f"run `{remedy.command}`"
        lines.append(f"{_NOTES[code]}, {how}")
    # Ansible upgrades the nodes in the same run.
    return lines + [_NODES_COME_NEXT] * ((etc / "vagus/controller.toml").exists() and not by_ansible)


class PendingSteps:
    """Holds the steps for the agent's reports. The other steps follow from what the reports already contain."""

    def __init__(self, etc: Path = _ETC) -> None:
        self._etc = etc
        self.codes: tuple[UpgradeStepCode, ...] = ()

    async def run(self) -> None:
        """Look for steps once, because every upgrade restarts the agent. Then check only those that were found."""
        wanted: Collection[UpgradeStepCode] = (
            UpgradeStepCode.REPAIR_FIREWALL,
            UpgradeStepCode.WATCH_CONTAINERS,
            UpgradeStepCode.ALLOW_RESTARTS,
        )
        timer = ticks.Wakeup()
        while True:
            with suppress(OSError):
                wanted = self.codes = await threads.run("steps", partial(find, wanted, self._etc))
            await timer.wait(periods.UPGRADE_STEPS_S if wanted else inf)


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in notes(sys.argv[1]))
