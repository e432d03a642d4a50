"""Removes vagus from this machine, regardless of which release or installer put it there.

The release itself is removed last, so that an interrupted run can be repeated.
"""

from __future__ import annotations

import os
import shutil
import tomllib
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final, Literal

from vagus_install import outside, plans, record, survey
from vagus_install.apply import Change, Run
from vagus_install.machine import (
    AGENT,
    AGENT_TOML,
    BROKER,
    CONTROLLER,
    CONTROLLER_TOML,
    CURRENT,
    ETC,
    K3S_PROBLEM,
    MAINTENANCE_LOCK,
    TUNNEL,
    UNITS,
)
from vagus_install.system import System

Role = Literal["node", "controller", "broker"]
ROLES: Final[tuple[Role, ...]] = ("node", "controller", "broker")

_KINDS: Final = (".timer", ".path", ".service")


def installed(system: System) -> list[Role]:
    signs = AGENT_TOML, CONTROLLER_TOML, f"{ETC}/broker"
    return [role for role, sign in zip(ROLES, signs, strict=True) if system.path(sign).exists()]


def remove(
    run: Run, roles: Collection[Role], *, rest: bool, keep_addresses: bool = False, withdraw: bool = True
) -> list[str]:
    """Uninstall the given roles and return any manual steps for the user.

    `rest` also removes the files that all roles share, such as releases. `withdraw` stops advertising the service
    addresses in Tailscale.
    """
    notes = list(_node(run, keep_addresses=keep_addresses, withdraw=withdraw)) if "node" in roles else []
    if "controller" in roles:
        _units(run, "vagus-provision", CONTROLLER)
        _service(run, CONTROLLER, CONTROLLER_TOML, f"{ETC}/nodes", MAINTENANCE_LOCK)
    if "broker" in roles:
        _units(run, BROKER)
        _service(run, BROKER)
    notes += _undo(run, everything=rest) if "node" in roles else []
    if rest:
        _rest(run)
    if not run.check:
        run.system.run("systemctl", "daemon-reload")
    return notes


def _node(run: Run, *, keep_addresses: bool, withdraw: bool) -> Iterator[str]:
    system = run.system
    _units(run, "vagus-upgrade", plans.DISCOVER)
    # Stop the agent before clearing its routes, or it would restore them.
    run.stop(AGENT)
    text = system.read(AGENT_TOML)
    if text is not None and run.note(Change("run", "vagus-agent routes clear")):
        done = system.call(f"{CURRENT}/bin/{AGENT}", "routes", "clear")
        if done.returncode != 0:
            yield f"reboot to clear the rules and routes: `vagus-agent routes clear` failed: {done.stderr.strip()}"
    _units(run, TUNNEL, AGENT)
    if not keep_addresses:
        _units(run, plans.ADDRESSES)
        for link in system.glob(f"{UNITS}/*.wants/vagus-address@*"):
            run.stop(link.name)
        _delete(run, system.path(f"{UNITS}/vagus-address@.service"))
        if withdraw and (state := survey.tailscale(system)) is not None:
            for command in outside.withdrawal(state, _addresses(text or "")):
                yield from _try(run, *command)
    _service(run, AGENT, f"{ETC}/etcd.toml", K3S_PROBLEM, AGENT_TOML)


def _addresses(text: str) -> list[str]:
    try:
        outside.routes(addresses := tomllib.loads(text)["addresses"])
    except (KeyError, ValueError, TypeError, RecursionError):
        return []
    return list(addresses)


def _undo(run: Run, *, everything: bool) -> Iterator[str]:
    system = run.system
    kept = record.read(system.path(ETC))
    # Keep the firewall rules for TCP ports unless everything is removed, because they belong to the controller.
    for command in [each for each in kept.undo if everything or not each[-1].endswith("/tcp")]:
        yield from _try(run, *command)
        if not run.check:
            kept.undo.remove(command)
            record.save(system.path(ETC), kept)


def _try(run: Run, *command: str) -> Iterator[str]:
    if run.note(Change("run", " ".join(command))) and (done := run.system.call(*command)).returncode != 0:
        yield f"`{' '.join(command)}` failed: {(done.stderr or done.stdout).strip()}"


def _units(run: Run, *names: str) -> None:
    for unit in (f"{name}{kind}" for name in names for kind in _KINDS):
        path = run.system.path(f"{UNITS}/{unit}")
        if os.path.lexists(path):
            run.stop(unit)
        _delete(run, path.with_name(f"{unit}.d"), path)


def _service(run: Run, user: str, *files: str) -> None:
    system = run.system
    _delete(run, *map(system.path, (f"/var/lib/{user}", f"{ETC}/{user.removeprefix('vagus-')}", *files)))
    if system.ids(user, "root") is not None and run.note(Change("delete", f"user {user}")):
        system.run("userdel", user)
    if system.ids("root", user) is not None and not run.check:
        system.run("groupdel", user)


def _rest(run: Run) -> None:
    system = run.system
    programs = [unit for unit in system.glob(f"{UNITS}/vagus-*.service") if unit.is_file()]
    _units(run, *(unit.stem for unit in programs if "=/opt/vagus/" in unit.read_text(errors="replace")))
    links = [each for each in system.glob("/usr/local/bin/vagus*") if each.is_symlink()]
    _delete(run, system.path(ETC), *(each for each in links if each.readlink().is_relative_to("/opt/vagus")))
    _delete(run, system.path("/opt/vagus"))


def _delete(run: Run, *paths: Path) -> None:
    for path in paths:
        if os.path.lexists(path) and run.note(Change("delete", f"/{path.relative_to(run.system.root)}")):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
