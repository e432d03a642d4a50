"""Measures how much a daemon grows.

Resident memory includes pages of mapped files, such as Python's own code. The kernel drops and reloads these as it sees
fit, which can both fake a leak and hide one. So the growth of the memory that the daemon allocated is measured apart.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from statistics import median_high
from typing import Final, NamedTuple

_WARM_UP_S: Final = 600.0
_MIN_READINGS: Final = 12


class MemoryReading(NamedTuple):
    at: float
    resident_kib: int
    allocated_kib: int


class Growth(NamedTuple):
    """The growth of resident and of allocated memory, each divided by the resident memory when the warm-up ended."""

    resident: float
    allocated: float


def read_memory(pid: int, now: float) -> MemoryReading | None:
    """Return None if the process has ended, and raise OSError if it no longer exists."""
    kib = {
        name: int(value) for name, value in re.findall(r"(\w+):\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    }
    return MemoryReading(now, kib["VmRSS"], kib["RssAnon"] + kib["VmSwap"]) if kib else None


def growth(readings: Sequence[MemoryReading]) -> Growth | None:
    """Compare the first and the last tenth of the readings after the warm-up. Return None if there are too few."""
    later = [reading for reading in readings if reading.at - readings[0].at >= _WARM_UP_S]
    if len(later) < _MIN_READINGS:
        return None
    tenth = max(len(later) // 10, 3)
    parts = later[:tenth], later[-tenth:]
    resident = [median_high(reading.resident_kib for reading in part) for part in parts]
    allocated = [median_high(reading.allocated_kib for reading in part) for part in parts]
    return Growth((resident[1] - resident[0]) / resident[0], (allocated[1] - allocated[0]) / resident[0])
