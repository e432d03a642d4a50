"""Writes a file so that a power cut leaves the old content or the new."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import IO


def write(path: Path, data: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """On disk when this returns. A link at `path` is replaced, never followed. `owner`: user and group, when root
    writes. Raises OSError."""
    with replacing(path, mode, owner) as stream:
        stream.write(data)


@contextlib.contextmanager
def replacing(path: Path, mode: int = 0o600, owner: tuple[int, int] | None = None) -> Iterator[IO[bytes]]:
    """As `write`, for content of any size. An exception leaves the old content."""
    partial = path.with_name(f".{path.name}.{os.getpid()}")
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
        with directory_of(path) as directory:
            os.fsync(directory)
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        with contextlib.suppress(OSError):
            partial.unlink()


def _owner(path: Path) -> tuple[int, int]:
    """What root writes must stay readable to the daemon, which runs as the owner of the file or its directory."""
    found = path.lstat() if os.path.lexists(path) else path.parent.stat()
    return found.st_uid, found.st_gid


@contextlib.contextmanager
def directory_of(path: Path) -> Iterator[int]:
    descriptor = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
