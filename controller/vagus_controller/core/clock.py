"""Estimates the time of day from a wall clock that may be wrong.

A Raspberry Pi can boot in 1970, in 2069, or hours off, until NTP answers. Two references cannot jump: the machine's
boot clock, and the last time that the previous run saved.

- An impossible time is ignored. Time continues from the last known value, using the boot clock.
- Any other time is followed, even if it jumps. Timestamps written since the clock was last trusted shift with it, which
  preserves the order of rows and the ages of sessions.
- Old data expires by a separate time, `aged`, which advances at most twice as fast as the boot clock. A wall clock that
  is years ahead for an hour therefore deletes only one extra hour of history. After the controller was down, `aged`
  catches up gradually.

The NTP status is not checked, because the service's sandbox hides it and many machines have no NTP.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from msgspec import Struct

# 2025-01-01 as a Unix timestamp. A clock that shows an earlier time was never set.
MIN_VALID_TIME: Final = 1_735_689_600.0
# Longest plausible downtime of a controller (ten years). A clock that is further ahead of the saved time is treated as
# wrong.
MAX_AHEAD_S: Final = 10 * 365.25 * 86_400
# Seconds by which the clock may lag behind the saved time after a boot. `fake-hwclock` saves the time only hourly.
_MAX_BEHIND_S: Final = 3_600.0
# Smallest clock change in seconds that counts as a jump. Smaller changes are drift, which NTP corrects.
JUMP_S: Final = 60.0
# A clock that has not jumped for this many seconds is trusted to be correct.
_TRUST_AFTER_S: Final = 86_400.0


class ClockState(Struct, frozen=True, kw_only=True):
    """The clock state that is saved for the next run.

    `at` is the estimated time, `shown` the wall clock and `now` the boot clock, all read at the same moment. `boot`
    identifies the machine's boot. If the clock is corrected later, the data written after the boot-clock time `sure_at`
    is shifted; in the database, that data starts at the row IDs in `rows`.
    """

    at: float
    aged: float
    shown: float = 0.0
    boot: str = ""
    now: float = 0.0
    steady_since: float = 0.0
    doubted: bool = False
    sure_at: float = 0.0
    rows: tuple[int, ...] = ()


class ClockChange(NamedTuple):
    """A change in the state of the machine's clock.

    `kind` is "wrong" if the clock is now ignored, "right" if it is correct again, or "jumped" if it jumped and the
    estimate follows it. `off_s` is the size of the jump, or else how far the wrong clock is or was ahead of the
    estimate. `by_s` is how far the estimated time moves. `rows` is True if the timestamps of the database rows written
    since the clock was last trusted must move too.
    """

    kind: Literal["wrong", "right", "jumped"]
    off_s: float
    by_s: float = 0.0
    rows: bool = False


class Clock:
    """Tracks the estimated time of day.

    In all methods, `wall` is the machine's wall clock and `now` its boot clock. The estimate is the boot clock plus
    `offset`. After a reboot, `gap_s` is the apparent downtime: the time at startup minus the last saved time. The boot
    clock cannot confirm that value.
    """

    def __init__(self, wall: float, now: float, boot: str = "", saved: ClockState | None = None) -> None:
        self._boot = boot
        self._read_at = self._steady_since = now
        self._wall_offset = self.offset = wall - now
        self.aged = wall
        self.doubted = wall < MIN_VALID_TIME
        self.gap_s = 0.0
        self._reported = False
        if saved is None:
            return
        self.aged = saved.aged
        if saved.boot == boot != "" and saved.now <= now:
            # The machine has not rebooted, so continue as if the controller had kept running. If the wall clock jumped
            # while the controller was stopped, `read` will detect that.
            self.offset, self._wall_offset = saved.at - saved.now, saved.shown - saved.now
            self.doubted = self._reported = saved.doubted
            self._read_at, self._steady_since = saved.now, saved.steady_since
            return
        # Distrust a wall clock that is well behind the saved time. The exception is a difference above `MAX_AHEAD_S`,
        # which means that the saved time is the wrong one.
        behind = saved.aged - MAX_AHEAD_S < wall < saved.aged - _MAX_BEHIND_S
        self.doubted = behind or self._is_implausible(wall)
        if self.doubted:
            self.offset = saved.at - now
        self.gap_s = now + self.offset - saved.at

    def _is_implausible(self, wall: float) -> bool:
        return wall < MIN_VALID_TIME or wall > self.aged + MAX_AHEAD_S >= MIN_VALID_TIME + MAX_AHEAD_S

    def read(self, wall: float, now: float) -> ClockChange | None:
        """Update the estimate from both clocks, and return any change to report. Call this about once a second."""
        wall_offset, previous_offset = wall - now, self._wall_offset
        was_doubted, was_trusted = self.doubted, self.is_trusted
        self._wall_offset = wall_offset
        if abs(wall_offset - previous_offset) > JUMP_S:
            self.doubted = self._is_implausible(wall)
        offset = self.offset if self.doubted else wall_offset
        by_s, self.offset = offset - self.offset, offset
        elapsed_s, self._read_at = now - self._read_at, now
        at = now + offset
        self.aged = at if self.aged < MIN_VALID_TIME else min(at, self.aged + 2 * elapsed_s)
        if self.doubted:
            reported, self._reported = self._reported, True
            return None if reported else ClockChange("wrong", wall_offset - offset)
        self._reported = False
        if was_doubted:
            self._steady_since = now
            return ClockChange("right", previous_offset - wall_offset, by_s, rows=True)
        if abs(by_s) <= JUMP_S:
            return None
        self._steady_since = now
        return ClockChange("jumped", by_s, by_s, rows=not was_trusted)

    @property
    def is_trusted(self) -> bool:
        """Return whether the clock is trusted, so that timestamps written now will never be corrected."""
        return not self.doubted and self._read_at - self._steady_since >= _TRUST_AFTER_S

    def snapshot(self, sure_at: float, rows: tuple[int, ...]) -> ClockState:
        return ClockState(
            at=self._read_at + self.offset,
            aged=self.aged,
            shown=self._read_at + self._wall_offset,
            boot=self._boot,
            now=self._read_at,
            steady_since=self._steady_since,
            doubted=self.doubted,
            sure_at=sure_at,
            rows=rows,
        )
