"""Reads the files in which the controller stores accounts, sessions and settings, outside its database.

Each file has mode 0600 and contains a format version. After a rollback, a file may have a newer format than this
release understands. This release then leaves that file untouched, and uses a separate file in the same directory.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, Protocol, TypeVar

import msgspec

from vagus_protocol.json_text import from_json
from vagus_runtime.settings import ConfigError, read_secret
from vagus_runtime.text import UnusableFile, decode

# The maximum file size. A file stays far below this size even with the maximum number of users, tokens, sessions or
# saved settings.
_MAX_BYTES: Final = 64 << 20


class SaveError(Exception):
    """A change could not be written to disk, so it was not applied."""


class _Versioned(Protocol):
    @property
    def v(self) -> int: ...


T = TypeVar("T", bound=_Versioned)


class _VersionHeader(msgspec.Struct):
    v: int = 1


def compatible_path(path: Path, version: int) -> Path:
    """Return the path of the file that this release should use. `version` is the newest format that it understands.

    The result is normally `path`. If that file has a newer format, the result names a separate file next to it.
    """
    try:
        newer = from_json(decode(read_secret(path, _MAX_BYTES)), _VersionHeader).v > version
    except (ConfigError, msgspec.MsgspecError, UnusableFile):
        # Leave it to `read` to report an unreadable file.
        return path
    return path.with_name(f"{path.stem}.version-{version}{path.suffix}") if newer else path


def read(path: Path, kind: type[T], version: int) -> T:
    """Read and decode a file. Raises `ConfigError` if it is unreadable, corrupt or newer than `version`."""
    try:
        content = from_json(decode(read_secret(path, _MAX_BYTES)), kind)
    except (msgspec.MsgspecError, UnusableFile) as error:
        raise ConfigError([f"{path}: corrupt ({error}): restore it from a backup, or move it away"]) from None
    if content.v > version:
        raise ConfigError(
            [f"{path}: written by a newer vagus-controller; upgrade to that version, or move the file away"]
        )
    return content


def is_blank(path: Path) -> bool:
    """Return whether the file is missing, empty or all zeros, as it can be after a power cut."""
    try:
        return not os.path.lexists(path) or (path.is_file() and not read_secret(path, _MAX_BYTES).strip(b"\0"))
    except (ConfigError, OSError):
        return False
