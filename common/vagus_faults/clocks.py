"""Compares each node's wall clock with the fleet's.

The agent's sandbox forbids adjtimex(2), so it cannot ask whether its clock is synchronized. A clock that stays wrong
shows the same thing.
"""

from __future__ import annotations

from math import inf
from statistics import median
from typing import Final

_REFRESH_S: Final = 10.0
_FORGET_S: Final = 600.0
_MIN_NODES: Final = 3


class FleetClock:
    """The fleet's time is the median of the nodes' clocks. With fewer than three nodes, it is the controller's time."""

    def __init__(self) -> None:
        # For each node: its clock minus the controller's monotonic time, and when that was measured.
        self._offsets: dict[str, tuple[float, float]] = {}
        self._reference: float | None = None
        self._refreshed_at = -inf

    def error_s(self, node: str, clock: int, own_offset: float | None, now: float) -> float | None:
        """Record a node's clock, and return how far it is ahead. `own_offset` is the controller's time minus `now`."""
        self._offsets[node] = clock - now, now
        if now - self._refreshed_at >= _REFRESH_S:
            self._refreshed_at = now
            offsets = [offset for offset, at in self._offsets.values() if now - at <= _FORGET_S]
            if len(offsets) < _MIN_NODES:
                self._reference = own_offset
            else:
                # The controller breaks a tie between two halves of the fleet.
                self._reference = median(offsets if len(offsets) % 2 else [*offsets, own_offset or offsets[0]])
        return None if self._reference is None else clock - now - self._reference
