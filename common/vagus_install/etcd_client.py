"""Adds the release's part `etcd` to a node that has gained etcd. The part is larger than the rest of the agent."""

from __future__ import annotations

import os
from typing import Final

from vagus_install import record
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.machine import AGENT, CURRENT, ETC, UNITS
from vagus_install.system import LocalSystem

_UNIT: Final = "vagus-add-etcd"
# `vagus-agent upgrade --allow-remote --controller` writes this file.
_UPGRADE_DROP_IN: Final = f"{UNITS}/vagus-upgrade.service.d/controller.conf"


def is_supported() -> bool:
    return os.uname().machine != "armv6l"


def is_installed(system: LocalSystem) -> bool:
    # The package alone proves nothing, because its installation may have been interrupted.
    release = system.read(f"{CURRENT}/vagus-release.json")
    has_package = bool(system.glob(f"{CURRENT}/lib/python3*/site-packages/etcd3"))
    return has_package and (release is None or '"etcd"' in release)


def add(run: InstallRun) -> list[str]:
    """Install the client now. Return a note for the user if that fails."""
    if not is_supported():
        return ["etcd runs here, but vagus cannot watch it: that needs ARMv7 or newer"]
    if not run.record_change(InstallChange("run", f"{AGENT} upgrade --add-etcd")):
        return []
    result = run.system.call(*_command(run.system))
    reason = result.stderr.strip().removeprefix(f"{AGENT}: ")
    return [f"vagus does not watch etcd yet: {reason}"] if result.returncode != 0 else []


def add_in_background(run: InstallRun) -> None:
    """Install the client in a unit of its own, because discovery has no network and cannot write to the release."""
    if is_supported() and run.record_change(InstallChange("run", f"{_UNIT}.service")):
        # An installation must not starve etcd. This call fails harmlessly while the previous attempt is still running.
        properties = ("Nice=10", "IOSchedulingPriority=7", "ProtectHome=yes", "PrivateTmp=yes")
        options = [f"--unit={_UNIT}", "--collect", *(f"--property={each}" for each in properties)]
        run.system.call("systemd-run", *options, *_command(run.system))


def _command(system: LocalSystem) -> list[str]:
    address = (system.read(_UPGRADE_DROP_IN) or "").partition("CONTROLLER=")[2].strip()
    address = address or record.read(system.path(ETC)).join_address
    return [f"{CURRENT}/bin/{AGENT}", "upgrade", "--add-etcd", f"--controller={address}"]
