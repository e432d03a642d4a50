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

NAME = "nodes.json"


class Damaged(ConfigError):
    """The registry file exists but cannot be read."""


def read(directory: Path) -> Registry:
    """Read the registry, or return an empty one if the file is missing.

    Raise `ConfigError` if the file is invalid or comes from a newer release. Ignoring such a file would lock nodes out.
    """
    path = directory / NAME
    try:
        found = from_json(text.decode(text.read(path)[0]), Registry)
    except text.Missing:
        return Registry()
    except (text.Unusable, msgspec.MsgspecError) as error:
        raise Damaged([f"{path}: damaged ({error}): restore it from a backup"]) from None
    if found.v > VERSION:
        raise ConfigError([f"{path}: written by a newer vagus-controller: upgrade to that version"])
    if strange := [entry.name for entry in found.nodes if not is_name(entry.name)]:
        raise ConfigError([f"{path}: {strange[0]!r} is not a valid node name"])
    return found


def read_in_time(directory: Path, seconds: float) -> Registry | None:
    """Read the registry like `read`, but return None if the disk does not respond within `seconds`."""
    found: list[Registry | ConfigError] = []

    def work() -> None:
        try:
            found.append(read(directory))
        except ConfigError as error:
            found.append(error)

    reader = threading.Thread(target=work, name="nodes", daemon=True)
    reader.start()
    reader.join(seconds)
    if found and isinstance(found[0], ConfigError):
        raise found[0]
    return found[0] if found else None  # type: ignore[return-value]


def save(directory: Path, registry: Registry) -> None:
    """Write the registry and sync it to disk. Raise `OSError` on failure."""
    write(directory / NAME, msgspec.json.format(msgspec.json.encode(registry), indent=1) + b"\n")
