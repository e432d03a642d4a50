"""Runs the installer's and the restore command's own code on a host that has no systemd.

    python unbooted.py controller | node | restore FILE

Each command writes to /etc and /var/lib, so run it only in a mount namespace that has its own copies of both.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from subprocess import CompletedProcess

from vagus_controller.maintenance import restore
from vagus_controller.maintenance import setup as controller
from vagus_install import consent, line, node, outside
from vagus_install.apply import InstallRun
from vagus_install.machine import CONTROLLER_TOML, CURRENT, ShippedFiles
from vagus_install.system import LocalSystem

REPOSITORY = Path(__file__).parents[3]


class UnbootedSystem(LocalSystem):
    """A machine on which systemctl does nothing, and whose active release is this repository."""

    def call(self, *command: str) -> CompletedProcess[str]:
        if command[0] == "systemctl":
            return CompletedProcess(command, 0, "", "")
        if command[0].startswith(CURRENT):
            return super().call(sys.executable, "-m", Path(command[0]).name.replace("-", "_"), *command[1:])
        return super().call(*command)

    def require_root_and_systemd(self) -> None:
        pass

    def shipped(self) -> ShippedFiles:
        return {file.name: file.read_text() for file in REPOSITORY.glob("*/vagus_*/examples/*")}


def set_up_controller() -> None:
    """Do what `vagus-controller setup` does with an existing settings file."""
    controller.LocalSystem = UnbootedSystem
    controller.set_up((), Path("/nonexistent"), Path(CONTROLLER_TOML), print, consent.make_confirm(yes=True))


def join() -> None:
    """Do what a new node's install command does after the download. Its parameters arrive on standard input."""
    line.PARAMETERS.update(json.load(sys.stdin))
    run = InstallRun(UnbootedSystem())
    node.apply(run, line.claim(run.system, line.create_key(run)), run.system.shipped())
    list(consent.run_steps(run, [outside.open_interface("ufw", line.INTERFACE)], consent.make_confirm(yes=True)))


def unpack(file: Path) -> None:
    """Do what `vagus-controller restore` does before it starts the units."""
    with file.open("rb") as stream:
        restore.unpack(stream, restore.plan_restore(stream, file, ""))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["controller"]:
            set_up_controller()
        case ["node"]:
            join()
        case ["restore", name]:
            unpack(Path(name))
        case _:
            sys.exit(__doc__)
