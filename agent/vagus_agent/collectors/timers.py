"""Lists the node's systemd timers. A poll makes one call, and reads a timer only if it may have changed."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from math import inf
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_agent.collectors.systemd_bus import SystemdBus
from vagus_agent.collectors.timer_history import TimerHistory, advance, run_began, run_limit_s, state_of
from vagus_agent.collectors.timer_reading import TimerReading, calendar_gap_s, read_timer, started_at
from vagus_protocol.messages import RunResult, Timer
from vagus_protocol.units import is_watched
from vagus_runtime.json_file import JsonFile

# Seconds after which the owner's and the packages' timers are read again, to find edits and short runs by hand.
_OWN_S, _PACKAGED_S = 600.0, 3600.0
# A shorter run is never stuck, so its limit is not calculated.
_SHORT_RUN_S: Final = 60.0
# The list is cut to this size, which holds about 90 timers.
_MAX_BYTES: Final = 16_000
# To spare SD cards, further runs with the same result are saved only once in this many seconds.
_SAVE_S: Final = 6 * 3600
_BAD: Final = (RunResult.FAILED, RunResult.SKIPPED, RunResult.MISSED)
# A template, whose name ends in "@", is no timer itself.
_TIMER_FILE: Final = re.compile(r"[\w:.\\-]+(@[\w:.\\-]+)?\.timer", re.ASCII)


@dataclass
class _Known:
    """The last reading of a timer, with the `signs` of change at that time."""

    reading: TimerReading | None
    signs: object
    read_at: float
    limit_s: float | None = None

    def is_current(self, signs: object, now: float, wall: float) -> bool:
        if self.reading is not None and self.reading.next_at is not None and self.reading.next_at <= wall:
            return False
        is_own = self.reading is not None and not self.reading.is_packaged
        return signs == self.signs and now - self.read_at < (_OWN_S if is_own else _PACKAGED_S)


class TimerWatch:
    """All methods block. `is_cut` is true if the last list had no room for some timers."""

    def __init__(self, bus: SystemdBus, state_dir: str, root: str = "/") -> None:
        self.is_cut = False
        self._bus = bus
        self._root = Path(root)
        self._file = JsonFile(state_dir, "timers.json", dict[str, TimerHistory])
        self._histories = self._file.load()
        self._saved = _essentials(self._histories)
        self._known: dict[str, _Known] = {}

    def poll(self, unit_states: Mapping[str, str], now: float, wall: float) -> tuple[Timer, ...]:
        """Return the timers, the owner's first. `unit_states` has the state of each unit that is not inactive."""
        loaded = {unit.name: unit.substate for unit in self._bus.list_units([], ["*.timer"])}
        known, histories, timers = {}, {}, []
        # systemd unloads a timer that is disabled.
        for name in filter(is_watched, sorted({*loaded, *self._histories, *self._own_files()})):
            past, entry = self._histories.get(name, TimerHistory()), self._known.get(name)
            unit = entry.reading.unit if entry is not None and entry.reading is not None else ""
            # A whole run can pass between two polls. That matters at once if it ends a fault, or follows another run.
            is_open = unit and (past.running or (past.last and past.last.result in _BAD))
            started = started_at(self._bus, unit) if is_open else None
            signs = loaded.get(name, "dead"), unit_states.get(unit), started, (wall - now) // 60
            if entry is None or not entry.is_current(signs, now, wall):
                entry = _Known(read_timer(self._bus, name, wall - now), signs, now)
                if entry.reading is not None:
                    boot = (self._root / "proc/sys/kernel/random/boot_id").read_text().strip()
                    past = advance(past, entry.reading, boot, wall)
            known[name] = entry
            if entry.reading is not None:
                histories[name] = past
                timers.append(_describe(name, entry, entry.reading, past, now, wall))
        self._known, self._histories = known, histories
        if _essentials(histories) != self._saved:
            self._save(histories)
        timers.sort(key=lambda timer: timer.is_packaged)
        fitting = sum(size <= _MAX_BYTES for size in accumulate(len(msgspec.json.encode(each)) for each in timers))
        self.is_cut = fitting < len(timers)
        return tuple(timers[:fitting])

    def close(self, wall: float) -> None:
        """Save everything. A run that has come due since the last poll was not missed, and may have caused the stop."""
        histories = dict(self._histories)
        for name, entry in self._known.items():
            if name in histories and entry.reading is not None and (entry.reading.next_at or inf) <= wall:
                histories[name] = replace(histories[name], slot=None)
        self._save(histories)

    def _save(self, histories: dict[str, TimerHistory]) -> None:
        with suppress(OSError):
            self._file.save(histories)
            self._saved = _essentials(histories)

    def _own_files(self) -> list[str]:
        with suppress(OSError):
            names = os.listdir(self._root / "etc/systemd/system")
            return [name for name in names if _TIMER_FILE.fullmatch(name)]
        return []


def _essentials(histories: Mapping[str, TimerHistory]) -> dict[str, object]:
    """Return the parts of the histories whose changes are saved at once."""
    return {
        name: (past.slot, past.last and (past.last.result in _BAD, past.last.at // _SAVE_S))
        for name, past in histories.items()
    }


def _describe(name: str, entry: _Known, reading: TimerReading, past: TimerHistory, now: float, wall: float) -> Timer:
    began = run_began(reading)
    running_s = now - began.monotonic if began is not None else 0.0
    if running_s > _SHORT_RUN_S and entry.limit_s is None:
        calendar = () if reading.is_daemon else reading.schedule.calendar
        entry.limit_s = run_limit_s(past, reading, calendar_gap_s(calendar, wall - running_s) if calendar else inf)
    return Timer(
        name=name,
        unit=reading.unit,
        state=state_of(reading, is_stuck=running_s > (entry.limit_s or inf)).value,
        last=past.last,
        running_since=int(began.wall) if began is not None else None,
        next_at=max(int(reading.next_at), 0) if reading.next_at is not None else None,
        is_packaged=reading.is_packaged,
        starts_daemon=reading.is_daemon,
    )
