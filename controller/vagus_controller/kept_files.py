"""Files with a version that the controller keeps beside its database, mode 0600: accounts, sessions, settings.

Files of a newer release, after a rollback, stay as they are: this one keeps its own beside them.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, Protocol, TypeVar

import msgspec

from vagus_protocol.json_text import from_json
from vagus_runtime.settings import ConfigError, read_secret
from vagus_runtime.text import Unusable, decode

# Far beyond as many users, tokens, sessions and versions as there may be.
_MAX_BYTES: Final = 64 << 20


class Unsaved(Exception):
    """A change that could not be written, and so did not happen."""


class _Versioned(Protocol):
    @property
    def v(self) -> int: ...


T = TypeVar("T", bound=_Versioned)


class _Version(msgspec.Struct):
    v: int = 1


def own(path: Path, version: int) -> Path:
    """`path`, or what we keep beside it when a newer release than of `version` wrote it."""
    try:
        newer = from_json(decode(read_secret(path, _MAX_BYTES)), _Version).v > version
    except (ConfigError, msgspec.MsgspecError, Unusable):
        # Whoever reads it says what is wrong.
        return path
    return path.with_name(f"{path.stem}.version-{version}{path.suffix}") if newer else path


def read(path: Path, kind: type[T], version: int) -> T:
    """Raises ConfigError."""
    try:
        found = from_json(decode(read_secret(path, _MAX_BYTES)), kind)
    except (msgspec.MsgspecError, Unusable) as error:
        raise ConfigError([f"{path}: corrupt ({error}): restore it from a backup, or move it away"]) from None
    if found.v > version:
        raise ConfigError(
            [f"{path}: written by a newer vagus-controller; upgrade to that version, or move the file away"]
        )
    return found


def is_blank(path: Path) -> bool:
    """Missing, or as a power cut leaves a file: empty, or full of zeros."""
    try:
        return not os.path.lexists(path) or (path.is_file() and not read_secret(path, _MAX_BYTES).strip(b"\0"))
    except (ConfigError, OSError):
        return False
