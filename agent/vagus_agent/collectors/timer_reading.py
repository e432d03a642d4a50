"""Asks systemd about one timer and its unit. The calls block, and raise `OSError`."""

from __future__ import annotations

import re
import subprocess
from datetime import datetime
from math import inf
from typing import Final, NamedTuple

from vagus_agent.collectors.systemd_bus import SystemdBus
from vagus_protocol.units import default_unit

_PACKAGE_DIRECTORIES: Final = ("/usr/lib/", "/lib/")
# These programs install their timers in /etc.
_PACKAGE_PREFIXES: Final = ("snap.", "vagus-")
_DAEMON_TYPES: Final = ("notify", "notify-reload", "dbus")
_NEVER: Final = 2**64 - 1
_UTC_TIME: Final = re.compile(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d) UTC")


class Moment(NamedTuple):
    """A time on the monotonic clock and on the wall clock, in seconds. Both are 0 if it has not come in this boot."""

    monotonic: float = 0.0
    wall: float = 0.0


class Schedule(NamedTuple):
    """The values of OnCalendar=, and the shortest OnUnitActiveSec= and OnUnitInactiveSec=."""

    calendar: tuple[str, ...] = ()
    after_start_s: float = inf
    after_end_s: float = inf

    @property
    def repeats(self) -> bool:
        return self != Schedule()


class TimerReading(NamedTuple):
    """`slot` is the calendar's next time, and `next_at` also includes the random delay. Both are Unix timestamps."""

    unit: str
    # systemd's words: "waiting", "running", "elapsed", "dead" or "failed".
    substate: str
    schedule: Schedule = Schedule()
    is_persistent: bool = False
    is_packaged: bool = False
    slot: float | None = None
    next_at: float | None = None
    fired: Moment = Moment()
    # The other fields describe the unit.
    started: Moment = Moment()
    ended_at: float = 0.0
    is_busy: bool = False
    result: str = "success"
    is_daemon: bool = False


def read_timer(bus: SystemdBus, name: str, wall_offset: float) -> TimerReading | None:
    """Return None if there is no such timer. `wall_offset` is the wall clock minus the monotonic time."""
    if (load_state := bus.unit_property(name, "LoadState")) == "not-found":
        return None
    timer = bus.timer_properties(name)
    # A masked timer names no unit.
    unit = timer["Unit"] or default_unit(name)
    after_start_s, after_end_s = (
        min((delay / 1e6 for base, delay, _ in timer["TimersMonotonic"] if base == wanted), default=inf)
        for wanted in ("OnUnitActiveUSec", "OnUnitInactiveUSec")
    )
    schedule = Schedule(tuple(spec for _, spec, _ in timer["TimersCalendar"]), after_start_s, after_end_s)
    planned = ((timer["NextElapseUSecRealtime"], 0.0), (timer["NextElapseUSecMonotonic"], wall_offset))
    # The owner chooses the instances of a package's template.
    is_shipped = "@" not in name and bus.unit_property(name, "FragmentPath").startswith(_PACKAGE_DIRECTORIES)
    # systemd hides a masked timer's path, and refuses to mask a file in /etc. So a package has shipped it.
    is_shipped = is_shipped or load_state == "masked"
    reading = TimerReading(
        unit=unit,
        substate=bus.unit_property(name, "SubState"),
        schedule=schedule,
        is_persistent=timer["Persistent"],
        is_packaged=is_shipped or name.startswith(_PACKAGE_PREFIXES),
        slot=min((at / 1e6 for _, _, at in timer["TimersCalendar"] if 0 < at < _NEVER), default=None),
        next_at=min((at / 1e6 + offset for at, offset in planned if 0 < at < _NEVER), default=None),
        fired=Moment(timer["LastTriggerUSecMonotonic"] / 1e6, timer["LastTriggerUSec"] / 1e6),
        started=Moment(started_at(bus, unit), bus.unit_property(unit, "InactiveExitTimestamp") / 1e6),
        ended_at=bus.unit_property(unit, "InactiveEnterTimestampMonotonic") / 1e6,
    )
    reading = reading._replace(is_busy=reading.started.monotonic > reading.ended_at)
    if not unit.endswith(".service"):
        return reading
    kind, restart, result = (bus.unit_property(unit, each, "Service") for each in ("Type", "Restart", "Result"))
    is_daemon = kind != "oneshot" and (kind in _DAEMON_TYPES or restart == "always" or not schedule.repeats)
    # A masked timer has no schedule that could show what it started.
    return reading._replace(result=result, is_daemon=is_daemon and bool(timer["Unit"]))


def started_at(bus: SystemdBus, unit: str) -> float:
    return float(bus.unit_property(unit, "InactiveExitTimestampMonotonic") / 1e6)


def calendar_gap_s(calendar: tuple[str, ...], began_at: float) -> float:
    """Return how long the calendar leaves a run that began at this Unix time, or infinity if that is unknown.

    A run that was started by hand or after a boot gets a whole interval too. systemd plans no run while one lasts, so
    the times must be calculated.
    """
    command = ("systemd-analyze", "calendar", "--iterations=2", f"--base-time=@{began_at:.0f}", "--", *calendar)
    try:
        output = subprocess.run(command, capture_output=True, text=True, timeout=10, check=True).stdout
    except (OSError, subprocess.SubprocessError):
        return inf
    times = {datetime.fromisoformat(f"{each}Z").timestamp() for each in _UTC_TIME.findall(output)}
    later = sorted(each for each in times if each > began_at)
    return max(later[0] - began_at, later[1] - later[0]) if len(later) > 1 else inf
