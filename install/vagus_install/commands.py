"""Implements `vagus-agent setup`, `discover` and `uninstall`, and `vagus-controller uninstall`.

Each command may raise InstallError or OSError.
"""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Collection

from vagus_install import consent, node, record, remove
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT, CURRENT, ETC, InstallError
from vagus_install.system import LocalSystem

Printer = Callable[[str], object]


def _start_run(echo: Printer, *, check: bool) -> InstallRun:
    system = LocalSystem()
    system.require_root_and_systemd()
    if check:
        echo("Nothing is changed. Without --check:")
    return InstallRun(system, check=check, echo=echo)


def set_up_node(echo: Printer, *, check: bool, yes: bool) -> None:
    run = _start_run(echo, check=check)
    system = run.system
    if AGENT in record.read(system.path(ETC)).ansible:
        raise InstallError("nothing was changed: Ansible set this machine up: change the inventory and run site.yml")
    spec = node.current_spec(system)
    system.shipped()
    system.run(f"{CURRENT}/bin/{AGENT}", "check-config", "--no-files")
    if system.read(keys := tomllib.loads(spec.settings)["keys_file"]) is None:
        raise InstallError(
            f"nothing was changed: {keys} does not exist: unpack this node's file from the controller first"
        )
    notes = node.set_up(run, spec, consent.make_confirm(yes=yes))
    for note in notes:
        echo(f"To do: {note}")
    if not check:
        echo("The agent is running. `vagus-agent doctor` shows anything that would block a failover.")
    elif not run.changes:
        echo("  nothing to change")


def discover(echo: Printer) -> None:
    for note in node.discover(_start_run(echo, check=False)):
        echo(f"To do: {note}")


def uninstall(roles: Collection[remove.Role], echo: Printer, *, check: bool, yes: bool, keep_addresses: bool) -> None:
    system = LocalSystem()
    system.require_root_and_systemd()
    remove_shared = set(remove.installed_roles(system)) <= set(roles)
    if check or not yes:
        echo("This would:")
        remove.remove(
            InstallRun(system, check=True, echo=echo), roles, remove_shared=remove_shared, keep_addresses=keep_addresses
        )
    if check:
        return
    warning = "The fleet key and all history are deleted too. " if "controller" in roles else ""
    if not consent.make_confirm(yes=yes)(f"{warning}Remove vagus from this machine?"):
        raise InstallError("nothing was changed: confirm at a terminal, or with --yes")
    packages = (system.read(f"{ETC}/packages") or "").split()
    run = InstallRun(system, echo=echo)
    for note in remove.remove(run, roles, remove_shared=remove_shared, keep_addresses=keep_addresses):
        echo(f"To do: {note}")
    if not remove_shared:
        echo("The node is removed. The controller or broker on this machine stays: `vagus-controller uninstall`.")
        return
    if packages:
        echo(f"Packages that came with vagus stay: apt-get purge {' '.join(packages)}")
    echo("vagus is removed.")
