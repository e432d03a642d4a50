"""Tunes the C library and Python's garbage collector to keep a long-running process small."""

from __future__ import annotations

import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

# `mallopt` parameters from malloc.h.
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_MMAP_THRESHOLD_BYTES: Final = 64 * 1024
# Garbage collector thresholds, as in `gc.set_threshold`. With these values, a full collection runs after about 1,000
# new objects. It takes only a millisecond, because `gc.freeze` exempts the objects created at startup. Python's
# defaults (700, 10, 10) would let garbage pile up and the process grow.
_THRESHOLDS: Final = (250, 3, 1)


def use_single_heap() -> bool:
    """Make all threads share one heap, and allocate large blocks outside it. Call this before starting any thread.

    Return False if the C library does not support these options.

    By default glibc gives each thread its own heap, whose free space other threads cannot use. That wastes memory,
    since vagus's threads mostly wait. Also, once a large block has been freed, glibc allocates blocks of that size from
    the heap. A 256 KiB buffer that is allocated several times per second then leaves holes that are never returned to
    the system.
    """
    try:
        set_option = ctypes.CDLL(None).mallopt
    except (AttributeError, OSError):
        return False
    return bool(set_option(_M_ARENA_MAX, 1) and set_option(_M_MMAP_THRESHOLD, _MMAP_THRESHOLD_BYTES))


@contextmanager
def importing() -> Iterator[None]:
    """Disable garbage collection during large imports, and freeze the imported objects afterwards.

    Nearly all of these objects are permanent, so the collector never needs to scan them, not even at exit.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def freeze_objects() -> None:
    """Exempt all existing objects from garbage collection, and collect newer ones often. Call this after startup.

    Python runs a full collection only after the number of old objects has grown by a quarter. With 100,000 objects from
    imported modules in that count, this would mean megabytes of garbage and a long pause on a small machine.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_THRESHOLDS)
