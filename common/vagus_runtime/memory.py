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
# new objects. The collection takes only a millisecond, because `gc.freeze` excludes the objects created at startup.
# With Python's defaults (700, 10, 10), garbage would accumulate and the process would grow.
_THRESHOLDS: Final = (250, 3, 1)
# Only glibc has this function.
_malloc_trim: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)


def use_single_heap() -> bool:
    """Make all threads share one heap, and allocate large blocks outside the heap.

    Call this before starting any thread. Return False if the C library does not support these options.

    This changes two glibc defaults that waste memory. First, glibc gives each thread its own heap, and threads cannot
    use each other's free space. Separate heaps bring no benefit, because vagus's threads mostly wait.

    Second, after a large block has been freed, glibc puts later blocks of that size on the heap. A 256 KiB buffer that
    is allocated several times per second then leaves holes in the heap. That memory is never returned to the system.
    """
    try:
        set_option = ctypes.CDLL(None).mallopt
    except (AttributeError, OSError):
        return False
    return bool(set_option(_M_ARENA_MAX, 1) and set_option(_M_MMAP_THRESHOLD, _MMAP_THRESHOLD_BYTES))


@contextmanager
def importing() -> Iterator[None]:
    """Turn off garbage collection during large imports, and exclude the imported objects from later collections.

    Nearly all of these objects are permanent, so the collector never needs to scan them, not even at exit.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextmanager
def short_lived_objects() -> Iterator[None]:
    """Turn off garbage collection during a short job that creates many objects, and frees them again before it ends.

    The collector would take these objects for long-lived ones, and start a full collection. That stops every thread,
    for about 70 ms in a controller of 50 nodes. If jobs overlap, the first to end turns the collector on again.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def freeze_objects() -> None:
    """Exclude all existing objects from garbage collection, and collect new objects often. Call this after startup.

    Python runs a full collection only after the number of long-lived objects has grown by a quarter. Imported modules
    alone create 100,000 such objects. If Python counted them, megabytes of garbage would accumulate between
    collections. Each collection would also cause a long pause on a small machine.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_THRESHOLDS)


def release_free_memory() -> None:
    """Return the heap's free pages to the system. Otherwise the process keeps the size of its busiest moment."""
    if _malloc_trim is not None:
        _malloc_trim(0)
