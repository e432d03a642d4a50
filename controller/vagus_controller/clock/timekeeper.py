"""Provides the controller's time of day for timestamps, display and schedules. See `core/clock.py`."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from vagus_controller.core.clock import MAX_AHEAD_S, MIN_VALID_TIME, SAVE_INTERVAL_S, Clock, ClockChange, ClockState
from vagus_controller.history.store import HistoryStore
from vagus_protocol.durations import duration
from vagus_protocol.json_text import from_json
from vagus_runtime import system_files

_STATE_KEY: Final = "clock"


# A function that returns the machine's (wall clock, boot clock) times in seconds.
ClockReader = Callable[[], tuple[float, float]]


class CorrectionRange(NamedTuple):
    """Identifies the data whose timestamps came from a clock that may have been wrong.

    That is all data stamped at `since` or later. `rows` holds the first affected row ID in each history table.
    """

    since: float
    rows: tuple[int, ...]


class Timekeeper:
    """Returns the controller's time of day when called. Any thread may call it.

    When the system clock jumps, the returned time does not jump until `check` has accepted the new time. So no
    timestamp comes from an unchecked clock.
    """

    def __init__(self, store: HistoryStore, read_clocks: ClockReader | None = None, boot: str | None = None) -> None:
        """Set up the timekeeper. `boot` is the ID of the machine's current boot; by default, the kernel provides it."""
        self._store = store
        self._read_clocks = read_clocks or _read_clocks
        self.boot = system_files.boot_id() if boot is None else boot
        self.clock = Clock(*self._read_clocks())
        self._first_id = 0
        # The last time at which the previous run is known to have been running.
        self.last_ran_at: float | None = None
        # If the previous run's clock state is read late, `expiry_time` must not jump ahead of the time in that state.
        # This holds (saved time, boot-clock time when it was read). `expiry_time` may advance from there at twice the
        # speed of the boot clock. None until the state has been read.
        self._limit: tuple[float, float] | None = None
        self._mark_trusted()
        self._saved_at = float("-inf")

    def _mark_trusted(self) -> None:
        """Mark all timestamps written so far as correct, so that later clock corrections do not change them."""
        self._trusted_at, self._rows = self._read_clocks()[1], self._store.next_ids()

    def __call__(self) -> float:
        return self._read_clocks()[1] + self.clock.offset

    def expiry_time(self) -> float:
        """Return the current time for deciding which history rows have expired.

        This time ignores sudden forward jumps of the clock, so that a wrong clock cannot delete the history.
        """
        now = self._read_clocks()[1]
        if self._limit is None:
            # The saved clock state could not be read at startup, because the database was not open. The database is
            # open now, because the caller is the thread that writes to it.
            state = self._load_state()
            self._limit = (math.inf if state is None else state.aged, now)
        aged, since = self._limit
        return min(self.clock.aged, self(), aged + 2 * (now - since))

    def _load_state(self) -> ClockState | None:
        if saved := self._store.load_state(_STATE_KEY):
            with contextlib.suppress(msgspec.MsgspecError):
                return from_json(saved, ClockState)
        wall, newest = self._read_clocks()[0], self._store.newest_at(self._first_id)
        if newest < MIN_VALID_TIME:
            return None
        # Older releases saved no clock state and always trusted the system clock. Rows written by those releases may
        # have timestamps that are decades in the future.
        if wall >= MIN_VALID_TIME and newest > wall + MAX_AHEAD_S:
            newest = wall
        self._store.correct_later_than(newest + MAX_AHEAD_S)
        return ClockState(at=newest, aged=newest)

    def start(self) -> None:
        """Restore the clock state that the previous run saved in the store."""
        wall, now = self._read_clocks()
        self._first_id = self._store.next_ids()[0]
        state = self._load_state() if self._store.is_open else None
        if self._store.is_open:
            self._limit = (math.inf, now)
        self.clock, self.last_ran_at = Clock(wall, now, self.boot, state), None if state is None else state.at
        self._mark_trusted()
        if state is not None and state.boot == self.boot != "" and state.now <= now and state.rows:
            self._trusted_at, self._rows = state.sure_at, state.rows

    def check(self) -> tuple[ClockChange, CorrectionRange | None] | None:
        """Check whether the system clock has jumped, gone wrong or become correct again.

        Return None if nothing has changed. Otherwise return the change and the range of data whose timestamps must be
        corrected. The range is None if no timestamps are affected.
        """
        correction = CorrectionRange(self._trusted_at + self.clock.offset, self._rows)
        change = self.clock.read(*self._read_clocks())
        if self.clock.is_trusted:
            self._mark_trusted()
        now = self._read_clocks()[1]
        if self._limit is not None:
            self.clock.aged = self.expiry_time()
        if change is not None or now - self._saved_at >= SAVE_INTERVAL_S:
            self._saved_at = now
            self.save()
        return None if change is None else (change, correction if change.rows else None)

    def save(self) -> None:
        if self._limit is None:
            # Do not overwrite the previous run's clock state before it has been read.
            return
        self._store.save_state(_STATE_KEY, msgspec.json.encode(self.clock.snapshot(self._trusted_at, self._rows)))


def describe_change(change: ClockChange, at: float, correction: CorrectionRange | None) -> str:
    """Describe a clock change for the event log. `at` is the controller's best estimate of the current time."""
    offset = f"{_format_offset(change.off_s)} {'ahead' if change.off_s > 0 else 'behind'}"
    if change.kind == "wrong":
        shown = time.strftime("%Y-%m-%d %H:%M", time.gmtime(at + change.off_s))
        offset = offset.replace("ahead", "ahead of")
        return (
            f"this machine's clock is wrong: it shows {shown} UTC, {offset} the last known time. Until it is set "
            "(sudo timedatectl set-ntp true), vagus counts on from the last known time"
        )
    suffix = ""
    if correction is not None and abs(change.by_s) >= 1:
        suffix = f"; timestamps from the last {duration(at - change.by_s - correction.since)} were corrected"
    if change.kind == "right":
        return f"this machine's clock is now correct: it was {offset}{suffix}"
    direction = "forward" if change.off_s > 0 else "back"
    return f"this machine's clock was set {direction} by {_format_offset(change.off_s)}{suffix}"


def _format_offset(value: float) -> str:
    years = abs(value) / (365.25 * 86_400)
    return f"{years:.0f} years" if years >= 2 else duration(abs(value))


def _read_clocks() -> tuple[float, float]:
    return time.time(), time.clock_gettime(time.CLOCK_BOOTTIME)
