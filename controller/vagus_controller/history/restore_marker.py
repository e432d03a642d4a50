"""Tells a starting controller that its data has just been restored from a backup."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from vagus_runtime import durable

_NAME: Final = "restored"
# A restore may start the controller more than once, so the marker is not deleted. It expires after this many seconds.
_VALID_S: Final = 900.0


def write(folder: Path) -> None:
    """Record in the controller's data `folder` that it was restored just now."""
    durable.write(folder / _NAME, b"")


def exists(folder: Path) -> bool:
    """Return whether the data `folder` has ever been restored."""
    return (folder / _NAME).exists()


def is_recent(folder: Path) -> bool:
    """Return whether the data `folder` was restored in the last few minutes. This call blocks."""
    try:
        return 0 <= time.time() - (folder / _NAME).stat().st_mtime < _VALID_S
    except OSError:
        return False
