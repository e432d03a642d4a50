"""Reads and writes `nodes.json`, the registry of joined nodes.

Only the daemon writes the file. `vagus-controller provision` reads it as root.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import msgspec

from vagus_controller.joining.registry import VERSION, Registry, RegistryEntry
from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile
from vagus_protocol.topics import is_name
from vagus_runtime.settings import ConfigError

FILE_NAME = "nodes.json"


def state_file(directory: Path) -> StateFile:
    return StateFile(directory, FILE_NAME, _validate, is_secret=False, is_permanent=True)


def _validate(data: bytes) -> None:
    formats.document_validator(Registry, VERSION, "nodes")(data)
    for entry in () if formats.is_newer(data, VERSION) else formats.parse(data, Registry).nodes:
        _validate_entry(entry)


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
    return formats.read_document(state_file(directory), Registry, VERSION) or Registry()


def read_with_timeout(directory: Path, timeout_s: float) -> Registry | None:
    """Read the registry like `read`, but return None if the disk does not respond within `timeout_s`."""
    results: list[Registry | ConfigError] = []

    def work() -> None:
        try:
            results.append(read(directory))
        except ConfigError as error:
            results.append(error)

    reader = threading.Thread(target=work, name="nodes", daemon=True)
    reader.start()
    reader.join(timeout_s)
    if results and isinstance(results[0], ConfigError):
        raise results[0]
    return results[0] if results else None  # type: ignore[return-value]


def save(directory: Path, registry: Registry) -> None:
    """Write the registry and sync it to disk. Raise `OSError` on failure."""
    state_file(directory).write(encode(registry))


def encode(registry: Registry) -> bytes:
    return msgspec.json.format(msgspec.json.encode(registry), indent=1) + b"\n"
