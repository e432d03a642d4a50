"""Reads and writes `nodes.json`, the registry of joined nodes.

Only the daemon writes the file. `vagus-controller provision` reads it as root.
"""

from __future__ import annotations

import threading
from pathlib import Path

import msgspec

from vagus_controller.joining.registry import VERSION, Registry
from vagus_protocol.json_text import from_json
from vagus_protocol.topics import is_name
from vagus_runtime import text
from vagus_runtime.durable import write
from vagus_runtime.settings import ConfigError

FILE_NAME = "nodes.json"


class CorruptRegistry(ConfigError):
    """The registry file exists but cannot be read."""


def read(directory: Path) -> Registry:
    """Read the registry, or return an empty registry if the file is missing.

    Raise `ConfigError` if the file is invalid or comes from a newer release. Treating such a file as empty would lock
    the joined nodes out of the fleet.
    """
    path = directory / FILE_NAME
    try:
        registry = from_json(text.decode(text.read(path)[0]), Registry)
    except text.MissingFile:
        return Registry()
    except (text.UnusableFile, msgspec.MsgspecError) as error:
        raise CorruptRegistry([f"{path}: damaged ({error}): restore it from a backup"]) from None
    if registry.v > VERSION:
        raise ConfigError([f"{path}: written by a newer vagus-controller: upgrade to that version"])
    if invalid_names := [entry.name for entry in registry.nodes if not is_name(entry.name)]:
        raise ConfigError([f"{path}: {invalid_names[0]!r} is not a valid node name"])
    return registry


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
    write(directory / FILE_NAME, msgspec.json.format(msgspec.json.encode(registry), indent=1) + b"\n")
