"""Damages files as a failing SD card does."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final


def flip(data: bytes, bit: int) -> bytes:
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


DAMAGE: Final[dict[str, Callable[[bytes], bytes]]] = {
    "zeroed": lambda data: bytes(len(data)),
    "cut short": lambda data: data[: len(data) // 2],
    "one bit": lambda data: flip(data, len(data) // 2 * 8),
}


def damage(path: Path, change: Callable[[bytes], bytes], *, keep_time: bool = True) -> bytes:
    """Change the file's content, and return the result. A card's fault leaves the modification time as it is."""
    before, data = path.stat(), change(path.read_bytes())
    path.write_bytes(data)
    if keep_time:
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    return data
