"""Takes a node's access away on a full disk, by writing only into blocks that are already allocated.

Deleting a file first would not help, because the program that fills the disk takes the freed space.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path


def disable_logins(passwords: Path, valid: Collection[str]) -> None:
    """Turn each line of the broker's password file into a comment, unless it is one of the `valid` lines."""
    with suppress(FileNotFoundError, PermissionError), passwords.open("r+b", buffering=0) as stream:
        offset = 0
        for line in stream.read().splitlines(keepends=True):
            if b":" in line and line.decode(errors="replace").strip() not in valid:
                os.pwrite(stream.fileno(), b"#", offset)
            offset += len(line)
        os.fsync(stream.fileno())
