"""Removes vagus from this machine, regardless of which release or installer put it there.

The vagus programs are removed last, so that the uninstall command can be run again after an interruption.
"""

from __future__ import annotations

import os
import shutil
import tomllib
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final, Literal

from vagus_install import (
    apparmor,
    frugality,
    helpers,
    monitoring,
    outside,
    plans,
    private_pages,
    record,
    repair,
    survey,
)
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.machine import (
    ACCESS,
    AGENT,
    AGENT_TOML,
    BROKER,
    CONTROLLER,
    CONTROLLER_TOML,
    CURRENT,
    DISCOVERY_DECLINED,
    ETC,
    K3S_PROBLEM,
    MAINTENANCE_LOCK,
    TUNNEL,
    UNITS,
)
from vagus_install.system import LocalSystem

Role = Literal["node", "controller", "broker"]
ROLES: Final[tuple[Role, ...]] = ("node", "controller", "broker")

_UNIT_SUFFIXES: Final = (".timer", ".path", ".socket", ".service")


def installed_roles(system: LocalSystem) -> list[Role]:
    markers = AGENT_TOML, CONTROLLER_TOML, f"{ETC}/broker"
    return [role for role, marker in zip(ROLES, markers, strict=True) if system.path(marker).exists()]


def remove(
    run: InstallRun,
    roles: Collection[Role],
    *,
    remove_shared: bool,
    keep_addresses: bool = False,
    withdraw: bool = True,
) -> list[str]:
    """Uninstall the given roles and return any manual steps for the user.

    `remove_shared` also removes the files that all roles share, such as releases. `withdraw` stops advertising the
    service addresses in Tailscale.
    """
    notes = list(_remove_node(run, keep_addresses=keep_addresses, withdraw=withdraw)) if "node" in roles else []
    if "controller" in roles:
        _remove_units(run, "vagus-provision", CONTROLLER)
        _remove_service(
            run, CONTROLLER, CONTROLLER_TOML, f"{CONTROLLER_TOML}.from-backup", f"{ETC}/nodes", MAINTENANCE_LOCK
        )
    if "broker" in roles:
        _remove_units(run, "vagus-broker-save", BROKER)
        _remove_service(run, BROKER)
        notes += apparmor.remove_rules(run)
    notes += _undo_external(run, everything=remove_shared) if "node" in roles else []
    if remove_shared:
        _remove_shared(run)
    if not run.check:
        run.system.run("systemctl", "daemon-reload")
    return notes


def _remove_node(run: InstallRun, *, keep_addresses: bool, withdraw: bool) -> Iterator[str]:
    system = run.system
    _remove_units(run, monitoring.UNIT, "vagus-upgrade", plans.DISCOVER, ACCESS)
    _delete(run, system.path(f"/run/{plans.DISCOVER}"), system.path(DISCOVERY_DECLINED))
    # Stopping this unit removes its lines from /etc/hosts.
    _remove_units(run, plans.NAMES)
    _delete(run, system.path(f"/var/lib/{plans.NAMES}"))
    # Stop the agent before clearing its routes, because a running agent would add the routes again.
    run.stop(AGENT)
    _remove_units(run, plans.FALLBACK, repair.SOCKET.removesuffix(".socket"))
    service = f"{UNITS}/{repair.SERVICE}"
    _delete(run, *map(system.path, (f"{service}.d", service, repair.STATE_DIR, repair.REPAIR_FILE, repair.ANSWER_FILE)))
    for unit in (helpers.CONTAINERS.unit, helpers.DISKS.unit, plans.UPDATES):
        _remove_units(run, unit)
        _delete(run, system.path(f"{UNITS}/{unit}@.service.d"), system.path(f"{UNITS}/{unit}@.service"))
    for helper in (helpers.CONTAINERS, helpers.DISKS):
        _delete(run, system.path(helper.watch_file), system.path(helper.answer_file))
    _delete(run, system.path(private_pages.CONSENT_FILE))
    _delete(run, system.path(frugality.FRUGAL_FILE))
    text = system.read(AGENT_TOML)
    if text is not None and run.record_change(InstallChange("run", "vagus-agent routes clear")):
        result = system.call(f"{CURRENT}/bin/{AGENT}", "routes", "clear")
        if result.returncode != 0:
            yield f"reboot to clear the rules and routes: `vagus-agent routes clear` failed: {result.stderr.strip()}"
    # Stopping the tunnel also removes its access rules.
    _remove_units(run, TUNNEL, AGENT, plans.NETMAP, plans.NFTABLES)
    if text is not None and system.path("/etc/nftables.conf").exists():
        yield from _clean_saved_firewall(run)
    _delete(run, *(system.path(f"{UNITS}/{plans.NETMAP}@.service{suffix}") for suffix in (".d", "")))
    if not keep_addresses:
        _remove_units(run, plans.ADDRESSES)
        for link in system.glob(f"{UNITS}/*.wants/vagus-address@*"):
            run.stop(link.name)
        _delete(run, system.path(f"{UNITS}/vagus-address@.service"))
        if withdraw and (state := survey.tailscale(system)) is not None:
            for command in outside.withdraw_commands(state, _configured_addresses(text or "")):
                yield from _try_command(run, *command)
    _remove_service(run, AGENT, f"{ETC}/etcd.toml", K3S_PROBLEM, AGENT_TOML)


def _clean_saved_firewall(run: InstallRun) -> list[str]:
    """Delete vagus' tables from the saved firewall, which may not load without the backup's interface.

    Return a warning for each table that remains.
    """
    command = (f"{CURRENT}/bin/python", "-I", "-m", "vagus_agent.diagnostics.saved_firewall")
    change = InstallChange("delete", "vagus' tables from the firewall in /etc/nftables.conf")
    if run.system.call(*command).stdout and run.record_change(change):
        return run.system.call(*command, "--delete").stdout.splitlines()
    return []


def _configured_addresses(text: str) -> list[str]:
    try:
        outside.routes(addresses := tomllib.loads(text)["addresses"])
    except (KeyError, ValueError, TypeError, RecursionError):
        return []
    return list(addresses)


def _undo_external(run: InstallRun, *, everything: bool) -> Iterator[str]:
    system = run.system
    install_record = record.read(system.path(ETC))
    # The firewall rules for TCP ports were added for the controller, so keep them unless all of vagus is being removed.
    for command in [entry for entry in install_record.undo if everything or not entry[-1].endswith("/tcp")]:
        yield from _try_command(run, *command)
        if not run.check:
            install_record.undo.remove(command)
            record.save(system.path(ETC), install_record)


def _try_command(run: InstallRun, *command: str) -> Iterator[str]:
    if (
        run.record_change(InstallChange("run", " ".join(command)))
        and (result := run.system.call(*command)).returncode != 0
    ):
        yield f"`{' '.join(command)}` failed: {(result.stderr or result.stdout).strip()}"


def _remove_units(run: InstallRun, *names: str) -> None:
    for unit in (f"{name}{suffix}" for name in names for suffix in _UNIT_SUFFIXES):
        path = run.system.path(f"{UNITS}/{unit}")
        if os.path.lexists(path):
            run.stop(unit)
        _delete(run, path.with_name(f"{unit}.d"), path)


def _remove_service(run: InstallRun, user: str, *files: str) -> None:
    system = run.system
    _delete(run, *map(system.path, (f"/var/lib/{user}", f"{ETC}/{user.removeprefix('vagus-')}", *files)))
    if system.ids(user, "root") is not None and run.record_change(InstallChange("delete", f"user {user}")):
        system.run("userdel", user)
    if system.ids("root", user) is not None and not run.check:
        system.run("groupdel", user)


def _remove_shared(run: InstallRun) -> None:
    system = run.system
    programs = [unit for unit in system.glob(f"{UNITS}/vagus-*.service") if unit.is_file()]
    _remove_units(run, *(unit.stem for unit in programs if "=/opt/vagus/" in unit.read_text(errors="replace")))
    links = [link for link in system.glob("/usr/local/bin/vagus*") if link.is_symlink()]
    _delete(run, system.path(ETC), *(link for link in links if link.readlink().is_relative_to("/opt/vagus")))
    _delete(run, system.path("/opt/vagus"))


def _delete(run: InstallRun, *paths: Path) -> None:
    for path in paths:
        if os.path.lexists(path) and run.record_change(
            InstallChange("delete", f"/{path.relative_to(run.system.root)}")
        ):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
