"""`nodes.json`: the registry on disk. The daemon alone writes it; `vagus-controller provision`, as root, reads it."""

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
    """The file is there, and cannot be read."""


def read(directory: Path) -> Registry:
    """Raises ConfigError. An older release refuses a newer file: without it, nodes would be locked out."""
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
    """The same; None when the disk does not answer so long."""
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
    """On disk when this returns. Raises OSError."""
    write(directory / NAME, msgspec.json.format(msgspec.json.encode(registry), indent=1) + b"\n")
