"""Estimates the time of day on a machine whose wall clock may be wrong.

A Raspberry Pi can boot with its wall clock set to 1970, to 2069, or a few hours off, until NTP corrects the clock. This
module checks the wall clock against two values that cannot jump. One is the boot clock, which counts the seconds since
the machine booted. The other is the time that the controller saved during its previous run.

- The wall clock is ignored if it shows a date before 2025, or a date more than ten years after the saved time. After a
  reboot, it is also ignored if it is more than an hour behind the saved time. The estimate then continues from the last
  known time, at the speed of the boot clock.
- In all other cases, the estimate follows the wall clock, even when the wall clock jumps.
- The wall clock becomes "trusted" after a day without a jump. If the wall clock jumps before it is trusted, the
  timestamps taken from the untrusted clock are shifted by the same amount. This preserves the order of the database
  rows and the ages of the sign-in sessions.
- A separate time, `Clock.aged`, decides when history is old enough to delete. `aged` advances at most twice as fast as
  the boot clock. So if the wall clock is years ahead for one hour, only one extra hour of history is deleted. After the
  controller was down, `aged` catches up gradually.

This module does not check the NTP status. The service's sandbox hides the status, and many machines have no NTP.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from msgspec import Struct

# 2025-01-01 as a Unix timestamp. A clock that shows an earlier time was never set.
MIN_VALID_TIME: Final = 1_735_689_600.0
# Longest plausible downtime of a controller (ten years). A clock that is further ahead of the saved time is treated as
# wrong.
MAX_AHEAD_S: Final = 10 * 365.25 * 86_400
# After a boot, the wall clock is still accepted if it is up to this many seconds behind the controller's saved time.
# `fake-hwclock`, which sets a Pi's clock at boot, saves the time only once an hour.
_MAX_BEHIND_S: Final = 3_600.0
# Smallest clock change in seconds that counts as a jump. Smaller changes are drift, which NTP corrects.
JUMP_S: Final = 60.0
# After a reboot, a smaller step forward is a jump too: the clock stood still for that long, even during a quick reboot.
SET_S: Final = 5.0
# Seconds between two saves of the clock's state. After a power cut, the last save shows until when the controller ran.
# A shorter interval dates the cut more exactly, and costs more writes to an SD card.
SAVE_INTERVAL_S: Final = 120.0
# A clock that has not jumped for this many seconds is trusted to be correct.
_TRUST_AFTER_S: Final = 86_400.0


class ClockState(Struct, frozen=True, kw_only=True):
    """The clock state that the controller saves for its next run.

    `at` is the estimated time of day, `shown` is the wall clock, and `now` is the boot clock. All three were read at
    the same moment. `boot` is the machine's boot ID.

    Timestamps written up to the boot-clock time `sure_at` are final. Later timestamps are shifted if the clock is
    corrected. `rows` holds the ID of the first such row in each history table.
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
    """Describes a change of the machine's wall clock. `kind` is one of:

    - "wrong": the wall clock is ignored from now on. `off_s` is how far it is ahead of the estimated time.
    - "right": the wall clock is correct again. `off_s` is how far ahead it was before.
    - "jumped": the wall clock jumped, and the estimated time follows it. `off_s` is the size of the jump.

    `by_s` is the number of seconds by which the estimated time moves. `rows` is True if the database rows written since
    the clock was last trusted need their timestamps shifted too.
    """

    kind: Literal["wrong", "right", "jumped"]
    off_s: float
    by_s: float = 0.0
    rows: bool = False


class Clock:
    """Tracks the estimated time of day, which is the boot clock plus `offset`.

    In all methods, `wall` is the machine's wall clock and `now` is the machine's boot clock.

    After a reboot, `gap_s` is how long the controller seems to have been down: the time at startup minus the last saved
    time. `gap_s` may be wrong, because the boot clock cannot measure time across a reboot.
    """

    def __init__(self, wall: float, now: float, boot: str = "", saved: ClockState | None = None) -> None:
        self._boot = boot
        self._read_at = self._steady_since = now
        self._wall_offset = self.offset = wall - now
        self.aged = wall
        self.doubted = wall < MIN_VALID_TIME
        self.gap_s = 0.0
        self._reported = self._may_lag = False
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
        # Ignore a wall clock that is far behind the saved time. But if the difference exceeds `MAX_AHEAD_S`, assume
        # that the saved time is wrong and the wall clock is right.
        behind = saved.aged - MAX_AHEAD_S < wall < saved.aged - _MAX_BEHIND_S
        self.doubted = behind or self._is_implausible(wall)
        if self.doubted:
            self.offset = saved.at - now
        self.gap_s, self._may_lag = now + self.offset - saved.at, True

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
        if abs(by_s) <= JUMP_S and not (by_s > SET_S and self._may_lag and not was_trusted):
            return None
        self._steady_since, self._may_lag = now, False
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
