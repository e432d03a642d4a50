"""Decides when a scheduled drill (a rehearsed failover) is due.

This module is outside `core`, because the schedule depends on the wall clock.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from cronsim import CronSim, CronSimError

from vagus_controller.core.failover.windows import Windows

# A drill is skipped if it is overdue by this many seconds or more. That can happen when the clock jumps or the
# controller hangs.
_LATE_S: Final = 60.0
_CRON_FIELDS: Final = 5


class DrillSchedule:
    """A drill schedule, defined by a cron expression in UTC."""

    def __init__(self, expression: str) -> None:
        """Parse the cron expression. Raises `ValueError` with a readable message if it is invalid."""
        if len(expression.split()) != _CRON_FIELDS:
            # CronSim would accept a sixth field and treat it as seconds.
            raise ValueError(f"it must have {_CRON_FIELDS} fields")
        try:
            CronSim(expression, datetime(2025, 1, 1, tzinfo=UTC))
        except CronSimError as error:
            raise ValueError(str(error)) from None
        self._expression = expression
        self._next_at: float | None = None
        self._checked_at = 0.0

    def due(self, wall: float) -> bool:
        """Return True once for each scheduled time that has been reached.

        `wall` is Unix time from a clock that may jump, or may never have been set.
        """
        if not Windows.is_clock_set(wall):
            return False
        jumped_back = wall < self._checked_at - _LATE_S
        self._checked_at = wall
        if self._next_at is not None and wall < self._next_at and not jumped_back:
            return False
        due = self._next_at is not None and not jumped_back and wall - self._next_at < _LATE_S
        try:
            self._next_at = next(CronSim(self._expression, datetime.fromtimestamp(wall, UTC))).timestamp()
        except StopIteration:
            # The expression names a date that never occurs, such as February 30.
            self._next_at = float("inf")
        return due
