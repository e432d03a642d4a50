"""Decides which keys a join gets, so that no two joins share a node key or a broker password. Does no I/O.

A node's keys derive from the fleet key, its name and a salt (`vagus_protocol/signing.py`). The first join under a name
has no salt, so that its broker password can be set up in advance. Every other join gets a salt from its line and its
machine.

The salts are keys of `Registry.changed`, in the form NAME:SALT, with the time of the join as their value. A salt is
ignored if its node has joined again since, which means that release 0.9 has handed out the keys without a salt.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_protocol.signing import is_current_salt, key_salt

_UNUSED: Final = "unused"


def salts_of(registry: Registry, fleet_key: bytes, listed: Mapping[str, str]) -> dict[str, str]:
    """Return each node's salt, or "". `listed` has the salts of the nodes that the settings file lists.

    A node that has yet to join under a used name has a salt that no machine ever gets.
    """
    latest, salts = _latest(registry), dict(listed)
    for entry in registry.nodes:
        if entry.joined_at is None:
            is_first = entry.line is not None and entry.line.is_first
            salts.setdefault(entry.name, "" if is_first else key_salt(fleet_key, _UNUSED))
        else:
            stamp, salt = latest.get(entry.name, (0, ""))
            salts[entry.name] = salt if stamp >= _stamp(entry) and is_current_salt(fleet_key, salt) else ""
    return salts


def all_salts(registry: Registry, fleet_key: bytes, name: str) -> list[str]:
    """Return every salt that a node of this name may have had."""
    recorded = (key.removeprefix(f"{name}:") for key in registry.changed if key.startswith(f"{name}:"))
    return ["", key_salt(fleet_key, _UNUSED), *recorded]


def is_unused(registry: Registry, name: str) -> bool:
    """Return whether, as far as the registry knows, no machine has ever had the keys of this name."""
    if (entry := registry.find(name)) is not None:
        return entry.joined_at is None and entry.line is not None and entry.line.is_first
    return name not in registry.changed and name not in registry.removed


def with_salt(registry: Registry, entry: RegistryEntry, salt: str) -> Registry:
    """Record the salt of the join that `entry` describes."""
    if not salt:
        return registry
    stamp = max(_stamp(entry), _latest(registry).get(entry.name, (0, ""))[0] + 1)
    return replace(registry, changed=registry.changed | {f"{entry.name}:{salt}": stamp})


def _latest(registry: Registry) -> dict[str, tuple[int, str]]:
    recorded = sorted((stamp, key.partition(":")) for key, stamp in registry.changed.items() if ":" in key)
    return {name: (stamp, salt) for stamp, (name, _, salt) in recorded}


def _stamp(entry: RegistryEntry) -> int:
    return int((entry.joined_at or 0) * 1000)
