"""Implements `vagus-agent setup`, `discover`, `enforce-access` and `uninstall`, and `vagus-controller uninstall`.

Each command may raise InstallError or OSError.
"""

from __future__ import annotations

import time
import tomllib
from collections.abc import Callable, Collection

from vagus_install import consent, discovery_inputs, helpers, leftovers, node, private_pages, record, remove, repair
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT, CONTROLLER_TOML, CURRENT, ETC, InstallError
from vagus_install.system import LocalSystem

Printer = Callable[[str], object]


def _start_run(echo: Printer, *, check: bool) -> InstallRun:
    system = LocalSystem()
    system.require_root_and_systemd()
    if check:
        echo("Nothing is changed. Without --check:")
    return InstallRun(system, check=check, echo=echo)


def set_up_node(
    echo: Printer,
    *,
    check: bool,
    yes: bool,
    enable_failover: bool = False,
    repair_tailscale: bool | None = None,
    watch_containers: bool | None = None,
    watch_disks: bool | None = None,
    read_private_pages: bool | None = None,
) -> None:
    """Set up this node. On an installed node, each of the last four arguments changes only its own choice."""
    run = _start_run(echo, check=check)
    system = run.system
    choices = {
        "vagus_repair_tailscale": repair_tailscale,
        "vagus_watch_containers": watch_containers,
        "vagus_watch_disks": watch_disks,
        "vagus_read_private_pages": read_private_pages,
    }
    chosen = [f"`{variable}`" for variable, choice in choices.items() if choice is not None]
    if AGENT in record.read(system.path(ETC)).ansible:
        what = f"set {' and '.join(chosen)} in the inventory," if chosen else "change the inventory"
        raise InstallError(f"nothing was changed: Ansible set this machine up: {what} and run site.yml")
    spec = node.current_spec(system)
    system.shipped()
    system.run(f"{CURRENT}/bin/{AGENT}", "check-config", "--no-files")
    if system.read(keys := tomllib.loads(spec.settings)["keys_file"]) is None:
        raise InstallError(
            f"nothing was changed: {keys} does not exist: unpack this node's file from the controller first"
        )
    if repair_tailscale:
        repair.require_tailscale(system)
    is_new = repair.is_new_node(system)
    if is_new or enable_failover or not chosen:
        if enable_failover:
            spec = node.with_failover(run, spec)
        for note in node.set_up(run, spec, consent.make_confirm(yes=yes)):
            echo(f"To do: {note}")
        if not check:
            echo("The agent is running. `sudo vagus-agent doctor` shows anything that would block a failover.")
    if repair_tailscale is not None:
        repair.choose(run, allowed=repair_tailscale)
        if not check:
            echo(repair.describe(allowed=repair_tailscale))
    elif is_new and not check:
        repair.offer(run, consent.make_offer(yes=yes))
    for choose, offer, choice in (
        (helpers.CONTAINERS.choose, helpers.CONTAINERS.offer, watch_containers),
        (private_pages.choose, private_pages.offer, read_private_pages),
        (helpers.DISKS.choose, helpers.DISKS.offer, watch_disks),
    ):
        if choice is not None:
            choose(run, allowed=choice)
        elif is_new and not check:
            offer(run, consent.make_offer(yes=yes))
    if check and not run.changes:
        echo("  nothing to change")


def discover(echo: Printer) -> None:
    system = LocalSystem()
    system.require_root_and_systemd()
    for note in discover_and_record(system, echo):
        echo(f"To do: {note}")


def discover_and_record(system: LocalSystem, echo: Printer) -> list[str]:
    """Run discovery. If it finds nothing to do, save its inputs, so that the timer can wait for one to change."""
    recorder = discovery_inputs.RecordingSystem(system)
    # The module `record` reads this file through its folder's path.
    recorder.path(f"{ETC}/{record.FILE_NAME}")
    run = InstallRun(recorder, echo=echo)
    notes = node.discover(run)
    if all(change.kind == "keep" for change in run.changes):
        recorder.save(time.monotonic())
    return notes


def enforce_access(echo: Printer) -> None:
    was_off = node.enforce_access(_start_run(echo, check=False))
    echo(f"The backup {'now' if was_off else 'already'} applies the tailnet's access rules on this node.")
    echo("`sudo vagus-agent routes show` lists them. Each node has its own setting.")


def uninstall(roles: Collection[remove.Role], echo: Printer, *, check: bool, yes: bool, keep_addresses: bool) -> None:
    system = LocalSystem()
    system.require_root_and_systemd()
    remove_shared = set(remove.installed_roles(system)) <= set(roles)
    controller = "controller" in roles and system.path(CONTROLLER_TOML).exists()
    left = leftovers.find(system, controller=controller, everything=remove_shared)
    if keep_addresses:
        left.append("the service addresses, and the vagus-address@ units that set them")
    if check or not yes:
        echo("This would:")
        remove.remove(
            InstallRun(system, check=True, echo=echo), roles, remove_shared=remove_shared, keep_addresses=keep_addresses
        )
        _list(echo, "It would leave:", left)
    if check:
        return
    warning = "The controller's fleet key and history are deleted too. " if controller else ""
    if not consent.make_confirm(yes=yes)(f"{warning}Remove vagus from this machine?"):
        raise InstallError("nothing was changed: confirm at a terminal, or with --yes")
    run = InstallRun(system, echo=echo)
    for note in remove.remove(run, roles, remove_shared=remove_shared, keep_addresses=keep_addresses):
        echo(f"To do: {note}")
    _list(echo, "Left on this machine:", left)
    if remove_shared:
        echo("vagus is removed.")
    else:
        echo("The node is removed. The controller or broker stays, with its keys: `sudo vagus-controller uninstall`.")


def _list(echo: Printer, title: str, items: Collection[str]) -> None:
    if items:
        echo("\n  ".join((title, *items)))
