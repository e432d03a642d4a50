"""The `vagus-agent upgrade` and `vagus-agent rollback` commands."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_agent.base.settings.loader import load
from vagus_agent.upgrade import UpgradeError
from vagus_agent.upgrade.installation import ROOT, Installation
from vagus_agent.upgrade.remote import OrderPoller
from vagus_agent.upgrade.source import ReleaseSource

_UNIT: Final = Path("/etc/systemd/system/vagus-upgrade.service")
_DROP_IN: Final = _UNIT.with_name(f"{_UNIT.name}.d") / "controller.conf"
_DISCOVER: Final = "vagus-discover.service"
_ETCD_MANUAL: Final = "docs/reference/releases.md#the-etcd-client"


def run(options: argparse.Namespace) -> int:
    """Run the command and return its exit status. Raises ConfigError."""
    try:
        _run(options)
    except UpgradeError as error:
        sys.stderr.write(f"vagus-agent: {error}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"vagus-agent: {error}; fix that, then run this again\n")
        return 1
    return 0


def _run(options: argparse.Namespace) -> None:
    if os.geteuid() != 0:
        raise UpgradeError("this needs root: run it with sudo")
    os.umask(0o022)
    installation = Installation(_echo)
    if options.command == "upgrade" and options.deny_remote:
        _deny_remote()
    elif not installation.active:
        raise UpgradeError(f"no release is active in {ROOT}: see docs/install.md#install-a-release")
    elif options.command == "rollback":
        installation.roll_back()
        _echo(f"This node runs vagus {installation.active}.")
    elif options.add_etcd:
        _add_etcd(installation, options.config, options.controller)
    elif options.follow:
        OrderPoller(
            lambda: ReleaseSource(options.config, options.controller), installation, _echo, time.monotonic()
        ).run()
    else:
        source = ReleaseSource(options.config, options.controller)
        try:
            offer = source.query()
        except UpgradeError as error:
            raise UpgradeError(
                f"{error}. It needs [join] in its settings; --controller HOST:PORT names another address"
            ) from None
        if options.allow_remote:
            _allow_remote(options.controller)
        else:
            installation.upgrade(source, offer)
            _echo(f"This node runs vagus {installation.active}.")


def _add_etcd(installation: Installation, settings: Path, controller: str) -> None:
    source = ReleaseSource(settings, controller, also_brokers=True)
    offered = installation.active
    try:
        offered = source.query().version or offered
        is_new = installation.add_etcd(source)
    except UpgradeError as error:
        remedy = "run `sudo vagus-agent upgrade`" if offered != installation.active else f"see {_ETCD_MANUAL}"
        raise UpgradeError(f"cannot install the etcd client: {error}; {remedy}") from None
    _echo("The etcd client is installed.")
    if is_new and load(settings).etcd is not None:
        _systemctl("try-restart", "vagus-agent")
    elif is_new and _UNIT.with_name(_DISCOVER).exists():
        # Discovery gives the agent the settings for etcd, and restarts it.
        _systemctl("start", _DISCOVER)


def _allow_remote(controller: str) -> None:
    shutil.copyfile(Path(__file__).parents[1] / "examples" / _UNIT.name, _UNIT)
    _DROP_IN.unlink(missing_ok=True)
    if controller:
        _DROP_IN.parent.mkdir(exist_ok=True)
        _DROP_IN.write_text(f"[Service]\nEnvironment=CONTROLLER={controller}\n")
    _systemctl("daemon-reload")
    _systemctl("enable", "--quiet", _UNIT.name)
    _systemctl("restart", _UNIT.name)
    os.sync()
    _echo("The controller may now install releases on this node, which runs its code as root.")
    _echo("To end that: sudo vagus-agent upgrade --deny-remote")


def _deny_remote() -> None:
    if _UNIT.exists():
        _systemctl("disable", "--quiet", "--now", _UNIT.name)
        shutil.rmtree(_DROP_IN.parent, ignore_errors=True)
        _UNIT.unlink()
        _systemctl("daemon-reload")
        os.sync()
    _echo("The controller cannot install releases on this node.")


def _systemctl(*arguments: str) -> None:
    result = subprocess.run(["systemctl", *arguments], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise UpgradeError(f"systemctl {' '.join(arguments)} failed: {result.stderr.strip()}")


def _echo(text: str) -> None:
    # A closed terminal must not stop an upgrade halfway.
    with suppress(OSError):
        os.write(1, f"{text}\n".encode())
