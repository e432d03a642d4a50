"""Caches of things that take long to build, shared by the release builder, the lab and the tests.

An entry is built under a temporary name and then renamed, so an entry that exists is complete. A lock makes other
processes wait for the build instead of repeating it. The kernel releases the lock when its process dies.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path


def user_cache(name: str) -> Path:
    """Return the path of the cache `name` in the user's cache folder."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / name


@contextmanager
def locked(path: Path, *, shared: bool = False) -> Iterator[None]:
    """Lock an existing file or folder for the duration of the block, waiting as long as another process holds it."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH if shared else fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def cached(entry: Path, build: Callable[[Path], object]) -> Path:
    """Return `entry`, a file or folder. If it is missing, call `build` to create it at a temporary path.

    `build` may keep other files beside that path. They are deleted afterwards.
    """
    if entry.exists():
        return entry
    entry.parent.mkdir(parents=True, exist_ok=True)
    lock = entry.with_name(f"{entry.name}.lock")
    lock.touch()
    with locked(lock):
        if entry.exists():
            return entry
        # Programs that a killed build started may still be writing. Each build therefore gets a new folder, and a
        # leftover that cannot be deleted is not an error.
        for leftover in entry.parent.glob(f"{entry.name}.new-*"):
            shutil.rmtree(leftover, ignore_errors=True)
        scratch = Path(tempfile.mkdtemp(prefix=f"{entry.name}.new-", dir=entry.parent)).absolute()
        try:
            # apt downloads as its own user, which must be able to enter a new root file system.
            scratch.chmod(0o755)
            build(scratch / entry.name)
            (scratch / entry.name).rename(entry)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
    return entry
