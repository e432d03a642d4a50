"""Reads the machine's clocks for `collectors/clock_jumps.py`."""

from __future__ import annotations

import time


def read_clocks() -> tuple[float, float, float]:
    """Return the current values of CLOCK_REALTIME, CLOCK_BOOTTIME and CLOCK_MONOTONIC."""
    return time.time(), time.clock_gettime(time.CLOCK_BOOTTIME), time.monotonic()
