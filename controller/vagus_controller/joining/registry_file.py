"""Reads and writes `nodes.json`, the registry of joined nodes.

Only the daemon writes the file. `vagus-controller provision` reads it as root.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import msgspec

from vagus_controller.joining.registry import VERSION, Registry, RegistryEntry
from vagus_controller.storage import formats
from vagus_controller.storage.documents import DocumentFile
from vagus_controller.storage.state_file import StateFile
from vagus_protocol.topics import is_name

FILE_NAME = "nodes.json"


def _validate(registry: Registry) -> None:
    for entry in registry.nodes:
        _validate_entry(entry)


FILE: Final = DocumentFile(FILE_NAME, Registry, "nodes", VERSION, check=_validate)


def state_file(directory: Path) -> StateFile:
    return FILE.state_file(directory)


def _validate_entry(entry: RegistryEntry) -> None:
    if not is_name(entry.name):
        raise ValueError(f"{entry.name!r} is not a valid node name")
    for address in (*entry.addresses, *entry.inner):
        ip_address(address)


def intact_nodes(remains: bytes) -> Registry:
    """Return the joined nodes that can still be read in a damaged file, without their join lines."""
    nodes = []
    for entry in formats.intact_entries(remains, RegistryEntry):
        with suppress(ValueError):
            _validate_entry(entry)
            nodes.append(msgspec.structs.replace(entry, line=None))
    return Registry(nodes=tuple(node for node in nodes if node.joined_at is not None))


def read(directory: Path) -> Registry:
    """Read the registry, or return an empty registry if the file is missing.

    Raise `ConfigError` if the file is invalid or comes from a newer release. Treating such a file as empty would lock
    the joined nodes out of the fleet.
    """
    return FILE.read(directory)


def save(directory: Path, registry: Registry) -> None:
    """Write the registry and sync it to disk. Raise `OSError` on failure."""
    FILE.save(directory, registry)
