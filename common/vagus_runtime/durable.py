"""Writes files atomically, so that a power cut leaves either the old content or the new content."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import IO


def write(path: Path, data: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """Write `data` to `path` atomically and sync it to disk. Raises OSError.

    A symlink at `path` is replaced, never followed. `owner` is the uid and gid to set when running as root.
    """
    with replacing(path, mode, owner) as stream:
        stream.write(data)


@contextlib.contextmanager
def replacing(path: Path, mode: int = 0o600, owner: tuple[int, int] | None = None) -> Iterator[IO[bytes]]:
    """Yield a stream that atomically replaces `path`, like `write`. An exception leaves the old content in place."""
    partial = partial_path(path)
    try:
        partial.unlink(missing_ok=True)
        with os.fdopen(os.open(partial, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "w+b") as stream:
            if os.geteuid() == 0:
                os.fchown(stream.fileno(), *(owner or _owner(path)))
            os.fchmod(stream.fileno(), mode)
            yield stream
            stream.flush()
            os.fsync(stream.fileno())
        partial.replace(path)
        with open_directory(path) as directory:
            os.fsync(directory)
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        with contextlib.suppress(OSError):
            partial.unlink()


def partial_path(path: Path) -> Path:
    """Return the name that the new content has until it replaces `path`."""
    return path.with_name(f".{path.name}.{os.getpid()}")


def _owner(path: Path) -> tuple[int, int]:
    """Return the owner of `path`, or the owner of its directory if the file does not exist yet.

    The daemon runs as this user. When root writes the file, the daemon must still be able to read it.
    """
    info = path.lstat() if os.path.lexists(path) else path.parent.stat()
    return info.st_uid, info.st_gid


@contextlib.contextmanager
def open_directory(path: Path) -> Iterator[int]:
    descriptor = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
