"""Reads and writes `issued-keys.json`, which lists the names whose keys `provision` or Ansible has handed out.

The file is beside the fleet key, and only root writes it. It maps each name to the salt that a node of this name has
if the settings file lists it. A name gets another salt when its node leaves the fleet.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from vagus_controller.config import Config
from vagus_controller.joining import key_salts, registry_file
from vagus_protocol.json_text import from_json
from vagus_protocol.signing import is_current_salt, key_salt
from vagus_runtime.settings import ConfigError

FILE_NAME: Final = "issued-keys.json"


def path(fleet_key_file: str | Path) -> Path:
    return Path(fleet_key_file).parent / FILE_NAME


def read(fleet_key_file: str | Path) -> dict[str, str]:
    """Return the salt of each name. Raises `ConfigError`, because a guess could give a former node its keys back."""
    file = path(fleet_key_file)
    try:
        return from_json(file.read_bytes(), dict[str, str])
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.MsgspecError) as error:
        cause = error.strerror if isinstance(error, OSError) else "is damaged"
        remedy = "restore the file from a backup, or delete it and change the keys (docs/recipes/change-keys.md)"
        raise ConfigError([f"{file}: {cause}: {remedy}"]) from None


def encode(issued: Mapping[str, str]) -> str:
    return msgspec.json.format(msgspec.json.encode(issued, order="sorted"), indent=1).decode() + "\n"


def next_salt(fleet_key: bytes, salt: str) -> str:
    """Return the salt that follows `salt`. It is not random, so that all controllers arrive at the same one."""
    return key_salt(fleet_key, f"after {salt}")


def listed_salts(issued: Mapping[str, str], names: Iterable[str], fleet_key: bytes) -> dict[str, str]:
    return {name: salt if is_current_salt(fleet_key, salt := issued.get(name, "")) else "" for name in names}


def read_salts(config: Config, fleet_key: bytes, names: Iterable[str]) -> dict[str, str]:
    """Return the salts of `names` and of the registry's nodes. Raises `ConfigError`."""
    listed = listed_salts(read(config.fleet_key_file), names, fleet_key)
    if config.join is None:
        return listed
    return key_salts.salts_of(registry_file.read(config.http.accounts), fleet_key, listed)
