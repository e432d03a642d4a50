"""Finds out for how long a controller was stopped. Saved state holds ages, so only the wall clock can tell."""

from __future__ import annotations


class Downtime:
    """Tracks the time between the last save and the restart, which is known once the wall clock is."""

    def __init__(self) -> None:
        # Unix time minus monotonic time, now and as the restored state implies it.
        self._offset: float | None = None
        self._restored_offset: float | None = None

    def saved_at(self, now: float) -> float | None:
        """Return the Unix time to save with ages that count from `now`, or None if it is unknown."""
        offset = self._offset if self._restored_offset is None else self._restored_offset
        return None if offset is None else now + offset

    def restore(self, saved_at: float | None, now: float) -> None:
        self._restored_offset = None if saved_at is None else saved_at - now

    def tick(self, now: float, wall: float | None) -> float:
        """Return the seconds to add to the restored ages. Only the first call with a `wall` time returns any."""
        self._offset = None if wall is None else wall - now
        if self._offset is None or self._restored_offset is None:
            return 0.0
        downtime_s, self._restored_offset = self._offset - self._restored_offset, None
        return max(downtime_s, 0.0)
