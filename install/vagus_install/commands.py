"""Implements `vagus-agent setup`, `discover` and `uninstall`, and `vagus-controller uninstall`.

Each command may raise Failed or OSError.
"""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Collection

from vagus_install import consent, node, record, remove
from vagus_install.apply import Run
from vagus_install.machine import AGENT, CURRENT, ETC, Failed
from vagus_install.system import System

Say = Callable[[str], object]


def _run(say: Say, *, check: bool) -> Run:
    system = System()
    system.require_root_and_systemd()
    if check:
        say("Nothing is changed. Without --check:")
    return Run(system, check=check, say=say)


def set_up_node(say: Say, *, check: bool, yes: bool) -> None:
    run = _run(say, check=check)
    system = run.system
    if AGENT in record.read(system.path(ETC)).ansible:
        raise Failed("nothing was changed: Ansible set this machine up: change the inventory and run site.yml")
    described = node.described(system)
    system.shipped()
    system.run(f"{CURRENT}/bin/{AGENT}", "check-config", "--no-files")
    if system.read(keys := tomllib.loads(described.settings)["keys_file"]) is None:
        raise Failed(f"nothing was changed: {keys} does not exist: unpack this node's file from the controller first")
    notes = node.set_up(run, described, consent.asker(yes=yes))
    for note in notes:
        say(f"To do: {note}")
    if not check:
        say("The agent is running. `vagus-agent doctor` shows anything that would block a failover.")
    elif not run.changes:
        say("  nothing to change")


def discover(say: Say) -> None:
    for note in node.discover(_run(say, check=False)):
        say(f"To do: {note}")


def uninstall(roles: Collection[remove.Role], say: Say, *, check: bool, yes: bool, keep_addresses: bool) -> None:
    system = System()
    system.require_root_and_systemd()
    rest = set(remove.installed(system)) <= set(roles)
    if check or not yes:
        say("This would:")
        remove.remove(Run(system, check=True, say=say), roles, rest=rest, keep_addresses=keep_addresses)
    if check:
        return
    lost = "The fleet key and all history are deleted too. " if "controller" in roles else ""
    if not consent.asker(yes=yes)(f"{lost}Remove vagus from this machine?"):
        raise Failed("nothing was changed: confirm at a terminal, or with --yes")
    packages = (system.read(f"{ETC}/packages") or "").split()
    run = Run(system, say=say)
    for note in remove.remove(run, roles, rest=rest, keep_addresses=keep_addresses):
        say(f"To do: {note}")
    if not rest:
        say("The node is removed. The controller or broker on this machine stays: `vagus-controller uninstall`.")
        return
    if packages:
        say(f"Packages that came with vagus stay: apt-get purge {' '.join(packages)}")
    say("vagus is removed.")
