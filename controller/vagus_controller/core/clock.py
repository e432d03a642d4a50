"""Estimates the time of day from a wall clock that may be wrong.

A Raspberry Pi can boot in 1970, in 2069, or hours off, until NTP answers. Two references cannot jump: the machine's
boot clock, and the last time that the previous run saved.

- An impossible time is ignored. Time continues from the last known value, using the boot clock.
- Any other time is followed, even if it jumps. Timestamps written since the clock was last trusted shift with it, which
  preserves the order of rows and the ages of sessions.
- The wall clock alone never expires data: `aged` advances at most twice as fast as the boot clock. A clock that is
  years ahead for an hour costs only an hour of the oldest history, and the controller's downtime is caught up
  gradually.

The NTP status is not checked, because the service's sandbox hides it and many machines have no NTP.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from msgspec import Struct

# 2025-01-01 as a Unix timestamp. A clock that shows an earlier time was never set.
SET_SINCE: Final = 1_735_689_600.0
# Longest plausible downtime of a controller (ten years). Raising it accepts more wrong clocks; lowering it rejects more
# correct ones.
AHEAD_S: Final = 10 * 365.25 * 86_400
# Seconds by which the clock may lag behind the saved time after a boot. `fake-hwclock` saves the time only hourly.
_BACK_S: Final = 3_600.0
# Smallest clock change in seconds that counts as a jump. Smaller changes are drift, which NTP corrects.
JUMP_S: Final = 60.0
# A clock that has not jumped for this many seconds is trusted to be correct.
_STEADY_S: Final = 86_400.0


class Known(Struct, frozen=True, kw_only=True):
    """The clock state that is saved for the next run.

    The estimated time was `at` when the wall clock showed `shown` and the boot clock of boot `boot` showed `now`. Data
    written since the boot-clock time `sure_at`, or from the row IDs `rows` on, shifts if the clock is corrected.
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


class Change(NamedTuple):
    """A change in the state of the machine's clock.

    `what` is "wrong" (the clock is ignored), "right" (it is correct again) or "jumped" (it is followed). `off_s` is,
    respectively, how far it is ahead of the estimate, how far it was ahead, or how far it jumped. `by_s` is how far the
    estimated time moves. `rows` is True if the rows written since the clock was last trusted must move too.
    """

    what: Literal["wrong", "right", "jumped"]
    off_s: float
    by_s: float = 0.0
    rows: bool = False


class Clock:
    """Tracks the estimated time of day.

    In all methods, `wall` is the machine's wall clock and `now` its boot clock. The estimate is the boot clock plus
    `offset`. `gap_s` is the difference between the time at startup and the last saved time, if a reboot makes it
    impossible to verify that downtime.
    """

    def __init__(self, wall: float, now: float, boot: str = "", known: Known | None = None) -> None:
        self._boot = boot
        self._read_at = self._steady_since = now
        self._shown = self.offset = wall - now
        self.aged = wall
        self.doubted = wall < SET_SINCE
        self.gap_s = 0.0
        self._told = False
        if known is None:
            return
        self.aged = known.aged
        if known.boot == boot != "" and known.now <= now:
            # The machine has not rebooted, so continue as if the controller had kept running. `read` detects any jump
            # since.
            self.offset, self._shown = known.at - known.now, known.shown - known.now
            self.doubted = self._told = known.doubted
            self._read_at, self._steady_since = known.now, known.steady_since
            return
        # A saved time that is more than `AHEAD_S` in the future means that the previous run's clock was the wrong one.
        behind = known.aged - AHEAD_S < wall < known.aged - _BACK_S
        self.doubted = behind or self._cannot_be(wall)
        if self.doubted:
            self.offset = known.at - now
        self.gap_s = now + self.offset - known.at

    def _cannot_be(self, wall: float) -> bool:
        return wall < SET_SINCE or wall > self.aged + AHEAD_S >= SET_SINCE + AHEAD_S

    def read(self, wall: float, now: float) -> Change | None:
        """Update the estimate from both clocks, and return any change to report. Call this about once a second."""
        shown, before = wall - now, self._shown
        doubted_before, sure_before = self.doubted, self.is_sure
        self._shown = shown
        if abs(shown - before) > JUMP_S:
            self.doubted = self._cannot_be(wall)
        offset = self.offset if self.doubted else shown
        by_s, self.offset = offset - self.offset, offset
        lived_s, self._read_at = now - self._read_at, now
        at = now + offset
        self.aged = at if self.aged < SET_SINCE else min(at, self.aged + 2 * lived_s)
        if self.doubted:
            told, self._told = self._told, True
            return None if told else Change("wrong", shown - offset)
        self._told = False
        if doubted_before:
            self._steady_since = now
            return Change("right", before - shown, by_s, rows=True)
        if abs(by_s) <= JUMP_S:
            return None
        self._steady_since = now
        return Change("jumped", by_s, by_s, rows=not sure_before)

    @property
    def is_sure(self) -> bool:
        """Return whether the clock is trusted, so that timestamps written now will never be corrected."""
        return not self.doubted and self._read_at - self._steady_since >= _STEADY_S

    def known(self, sure_at: float, rows: tuple[int, ...]) -> Known:
        return Known(
            at=self._read_at + self.offset,
            aged=self.aged,
            shown=self._read_at + self._shown,
            boot=self._boot,
            now=self._read_at,
            steady_since=self._steady_since,
            doubted=self.doubted,
            sure_at=sure_at,
            rows=rows,
        )
