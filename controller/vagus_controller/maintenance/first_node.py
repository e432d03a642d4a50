"""Adds the controller's own machine as a node during setup, and remembers an attempt that failed."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_controller.joining import registry, registry_file
from vagus_controller.joining.registry import RegistryEntry
from vagus_controller.maintenance import live, machine
from vagus_install import names, remove
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT, AGENT_TOML, CONTROLLER, InstallError
from vagus_install.system import LocalSystem
from vagus_protocol.topics import NAME_RULE, is_name
from vagus_runtime import durable

# The node's name if its host name cannot be used.
_FALLBACK_NAME: Final = "vps"
# This file is next to the settings, and holds the node's name until the node has joined.
_UNFINISHED: Final = "setup-unfinished"


def node_name(chosen: str, host_name: str) -> str:
    """Return the `chosen` node name, or derive one from the host name. Raises `InstallError` if `chosen` is invalid."""
    if not chosen:
        name = re.sub(r"[^a-z0-9]+", "-", host_name.partition(".")[0].lower()).strip("-")
        return name if is_name(name) and not names.is_reserved(name) else _FALLBACK_NAME
    if not is_name(chosen):
        raise InstallError(f"nothing was changed: --node {chosen!r} is not a valid name: {NAME_RULE}")
    if names.is_reserved(chosen):
        raise InstallError(f"nothing was changed: --node {chosen} is reserved for the broker: choose another name")
    return chosen


def own_entry(config: Config) -> RegistryEntry | None:
    return next((entry for entry in registry_file.read(config.http.accounts).nodes if entry.here), None)


def other_nodes(config: Config) -> list[str]:
    """Return the nodes on other machines. A node whose join line was never used does not count."""
    entries = registry_file.read(config.http.accounts).nodes
    return [*config.nodes, *(entry.name for entry in entries if entry.joined_at is not None and not entry.here)]


def unfinished(settings: Path) -> str:
    """Return the name under which an earlier setup failed to add this machine, or ""."""
    file = settings.with_name(_UNFINISHED)
    name = file.read_text(errors="replace").strip() if file.exists() else ""
    return name if is_name(name) else ""


def name_to_join(system: LocalSystem, config: Config, settings: Path, chosen: str, host_name: str) -> str:
    """Return the name under which this machine must still join, or "". Raises `InstallError`.

    `chosen` is the value of --node. Without it, a fleet that has or had other nodes is left alone, because its
    operator may not want an agent on this machine.
    """
    earlier, own, others = unfinished(settings), own_entry(config), other_nodes(config)
    has_agent = system.call("systemctl", "is-enabled", AGENT).stdout.strip() == "enabled"
    if config.join is None or (has_agent and not earlier):
        return ""
    if not (chosen or earlier) and (others or registry_file.read(config.http.accounts).removed):
        return ""
    name = node_name(chosen or earlier or (own.name if own else ""), host_name)
    if name in others:
        raise InstallError(f"nothing was changed: another machine is node {name}: choose another name with --node")
    return name


def mark_unfinished(settings: Path, name: str) -> None:
    durable.write(settings.with_name(_UNFINISHED), f"{name}\n".encode())


def undo(run: InstallRun, config: Config, name: str) -> None:
    """Remove the node `name` that a failed setup has left on this machine. This stops the controller."""
    run.stop(CONTROLLER)
    known = registry_file.read(config.http.accounts)
    if (entry := known.find(name)) is None or name in other_nodes(config):
        return
    if entry.here and run.system.path(AGENT_TOML).exists():
        remove.remove(run, ["node"], remove_shared=False)
    with machine.as_owner_of(config.http.accounts):
        registry_file.save(config.http.accounts, replace(registry.remove(known, name), retired=known.retired))


def join(config: Config, settings: Path, name: str, former_address: str, *, yes: bool) -> bool:
    """Add this machine as a node, or update its settings. Return whether that succeeded. Raises `Refused`."""
    assert config.join is not None
    own = own_entry(config)
    host, _, port = (own.endpoint if own else "").rpartition(":")
    has_moved = host and host == machine.url_host(former_address) and former_address != config.join.address
    endpoint = f"{machine.url_host(config.join.address)}:{port}" if has_moved else ""
    if joined := live.join_this_machine(config, name, endpoint, yes=yes):
        settings.with_name(_UNFINISHED).unlink(missing_ok=True)
    return joined
