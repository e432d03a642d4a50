"""Replaces a state file on a full disk, by writing only into blocks that are already allocated.

Deleting a file first would not help, because the program that fills the disk takes the freed space.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from vagus_controller.storage.copies import SecondCopies, checksum
from vagus_runtime import durable


def replace_through_copy(path: Path, copies: SecondCopies, data: bytes) -> bool:
    """Replace a file atomically: overwrite its second copy, and swap the two. Return whether there was room."""
    copy = next(map(copies.path, copies.checksums()), None)
    if copy is None or not _overwrite(copy, data):
        return False
    former = durable.partial_path(path)
    copies.remove(keep={copy})
    with suppress(OSError):
        os.link(path, former)
    copy.replace(path)
    with durable.open_directory(path) as folder:
        os.fsync(folder)
    with suppress(OSError):
        if _overwrite(former, data):
            former.replace(copies.path(checksum(data)))
    former.unlink(missing_ok=True)
    copies.add(path, data)
    return True


def _overwrite(path: Path, data: bytes) -> bool:
    with open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW), "wb") as stream:
        info = os.fstat(stream.fileno())
        # Another link to the file may be someone's backup.
        if info.st_nlink > 1 or len(data) > info.st_blocks * 512:
            return False
        stream.write(data)
        stream.truncate()
        os.fsync(stream.fileno())
    return True
