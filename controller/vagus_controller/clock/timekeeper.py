"""Provides the controller's time of day for timestamps, display and schedules. See `core/clock.py`."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from vagus_controller.core.clock import AHEAD_S, SET_SINCE, Change, Clock, Known
from vagus_controller.history.store import Store
from vagus_controller.models.durations import duration
from vagus_protocol.json_text import from_json

_KEY: Final = "clock"
_SAVE_EVERY_S: Final = 600.0
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


# A function that returns the machine's (wall clock, boot clock) times in seconds.
Moment = Callable[[], tuple[float, float]]


class Move(NamedTuple):
    """The data that was stamped by an untrusted clock: timestamps from `since` on, and row IDs from `rows` on."""

    since: float
    rows: tuple[int, ...]


class Timekeeper:
    """A callable that returns the controller's time of day, from any thread.

    Only `look` adjusts the time, so nothing is stamped with a clock jump that has not been evaluated yet.
    """

    def __init__(self, store: Store, moment: Moment | None = None, boot: str | None = None) -> None:
        """`boot` identifies the current boot of the machine, and defaults to the kernel's boot ID."""
        self._store = store
        self._moment = moment or _moment
        self._boot = _boot_id() if boot is None else boot
        self.clock = Clock(*self._moment())
        self._first_id = 0
        # Upper bound for `aged`, and the boot-clock time at which it was set. None until the saved clock state has been
        # read.
        self._limit: tuple[float, float] | None = None
        self._mark()
        self._saved_at = float("-inf")

    def _mark(self) -> None:
        """Mark everything written so far as correctly stamped, so that later clock corrections skip it."""
        self._sure_at, self._rows = self._moment()[1], self._store.next_ids()

    def __call__(self) -> float:
        return self._moment()[1] + self.clock.offset

    def aged(self) -> float:
        """Return the time against which row expiry is measured, which does not follow sudden forward jumps."""
        now = self._moment()[1]
        if self._limit is None:
            # The database was not open at startup. Its writer thread is the caller, so the saved state can be read now.
            known = self._known()
            self._limit = (math.inf if known is None else known.aged, now)
        aged, since = self._limit
        return min(self.clock.aged, self(), aged + 2 * (now - since))

    def _known(self) -> Known | None:
        if saved := self._store.load_state(_KEY):
            with contextlib.suppress(msgspec.MsgspecError):
                return from_json(saved, Known)
        wall, newest = self._moment()[0], self._store.newest_at(self._first_id)
        if newest < SET_SINCE:
            return None
        # Older releases saved no clock state and trusted the system clock, so their rows may be decades in the future.
        if wall >= SET_SINCE and newest > wall + AHEAD_S:
            newest = wall
        self._store.correct_later_than(newest + AHEAD_S)
        return Known(at=newest, aged=newest)

    def start(self) -> None:
        """Restore the clock state that the previous run saved in the store."""
        wall, now = self._moment()
        self._first_id = self._store.next_ids()[0]
        known = self._known() if self._store.is_open else None
        if self._store.is_open:
            self._limit = (math.inf, now)
        self.clock = Clock(wall, now, self._boot, known)
        self._mark()
        if known is not None and known.boot == self._boot != "" and known.now <= now and known.rows:
            self._sure_at, self._rows = known.sure_at, known.rows

    def look(self) -> tuple[Change, Move | None] | None:
        """Check the system clock, and return None if nothing has changed.

        Otherwise return the change, and the range of data whose timestamps need correcting, if any.
        """
        move = Move(self._sure_at + self.clock.offset, self._rows)
        change = self.clock.read(*self._moment())
        if self.clock.is_sure:
            self._mark()
        now = self._moment()[1]
        if self._limit is not None:
            self.clock.aged = self.aged()
        if change is not None or now - self._saved_at >= _SAVE_EVERY_S:
            self._saved_at = now
            self.save()
        return None if change is None else (change, move if change.rows else None)

    def save(self) -> None:
        if self._limit is None:
            # Do not overwrite the previous run's clock state before it has been read.
            return
        self._store.keep_state(_KEY, msgspec.json.encode(self.clock.known(self._sure_at, self._rows)))


def words(change: Change, at: float, move: Move | None) -> str:
    """Describe a clock change for the event log. `at` is the controller's best estimate of the current time."""
    off = f"{_long(change.off_s)} {'ahead' if change.off_s > 0 else 'behind'}"
    if change.what == "wrong":
        shown = time.strftime("%Y-%m-%d %H:%M", time.gmtime(at + change.off_s))
        off = off.replace("ahead", "ahead of")
        return (
            f"this machine's clock is wrong: it shows {shown} UTC, {off} the last known time. Until it is set "
            "(timedatectl set-ntp true), vagus counts on from the last known time"
        )
    rows = ""
    if move is not None and abs(change.by_s) >= 1:
        rows = f"; timestamps from the last {duration(at - change.by_s - move.since)} were corrected"
    if change.what == "right":
        return f"this machine's clock is now correct: it was {off}{rows}"
    way = "forward" if change.off_s > 0 else "back"
    return f"this machine's clock was set {way} by {_long(change.off_s)}{rows}"


def _long(value: float) -> str:
    years = abs(value) / (365.25 * 86_400)
    return f"{years:.0f} years" if years >= 2 else duration(abs(value))


def _boot_id() -> str:
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return ""


def _moment() -> tuple[float, float]:
    return time.time(), time.clock_gettime(time.CLOCK_BOOTTIME)
