"""Decides how a timer's last run went, and remembers it, because systemd forgets that at a boot or a `reset-failed`.

Runs are ordered and measured on the monotonic clock, so a jump of the wall clock neither loses nor invents one.
"""

from __future__ import annotations

from math import inf
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_agent.collectors.timer_reading import Moment, TimerReading
from vagus_protocol.messages import JobRun, RunResult, TimerState

# A job that runs again within this many seconds makes up for a run that it missed during a reboot.
_SOON_S: Final = 900.0
# A run is stuck only after this multiple of the longest recent run. Each run shrinks that record by the second factor.
_SLACK, _DECAY = 2.0, 0.95
# Seconds for which a job may run if neither its schedule nor an earlier run sets a limit.
_FIRST_RUN_S: Final = 86_400.0
_RESULTS: Final = {"success": RunResult.SUCCEEDED, "exec-condition": RunResult.SKIPPED}


class TimerHistory(Struct, frozen=True, omit_defaults=True):
    """`last_at` and `running` are times of the `boot` in which the timer was last read.

    `slot` is the next time of the `calendar`, if a node that is off then would lose that run. `slot_boot` planned it.
    """

    last: JobRun | None = None
    longest_s: float | None = None
    boot: str = ""
    last_at: float = 0.0
    running: Moment | None = None
    slot: float | None = None
    slot_boot: str = ""
    calendar: tuple[str, ...] = ()


def advance(past: TimerHistory, reading: TimerReading, boot: str, wall: float) -> TimerHistory:
    if past.boot != boot:
        past = replace(past, boot=boot, last_at=0.0, running=None)
    began, run = _latest_run(past, reading)
    if began.monotonic > past.last_at:
        past = replace(past, last=run, last_at=began.monotonic)
        if run.length_s is not None and run.result != RunResult.FAILED:
            past = replace(past, longest_s=max(run.length_s, (past.longest_s or 0.0) * _DECAY))
    past = replace(past, running=reading.started if reading.is_busy else None)
    if reading.substate in ("dead", "failed"):
        # A timer is also off while the node shuts down, and while it waits for the clock after a boot.
        return past
    if past.slot is not None and past.slot_boot != boot and _has_lost_slot(past.slot, past.calendar, reading, wall):
        past = replace(past, last=JobRun(at=int(past.slot), result=RunResult.MISSED.value))
    slot = reading.slot if reading.substate == "waiting" and not reading.is_persistent else None
    is_at_risk = slot is not None and (slot == past.slot or slot - wall > _SOON_S)
    return replace(past, slot=slot if is_at_risk else None, slot_boot=boot, calendar=reading.schedule.calendar)


def _latest_run(past: TimerHistory, reading: TimerReading) -> tuple[Moment, JobRun]:
    """Return the newest run that is over, and when it began. That moment is 0 if systemd shows no such run."""
    began, result = reading.started, _RESULTS.get(reading.result, RunResult.FAILED)
    if reading.is_busy:
        began = past.running if past.running is not None and past.running != reading.started else Moment()
        result = RunResult.UNKNOWN
    elif reading.substate != "running" and reading.fired.monotonic > reading.ended_at:
        return reading.fired, JobRun(at=int(reading.fired.wall), result=RunResult.SKIPPED.value)
    length_s = round(max(reading.ended_at - began.monotonic, 0.0), 2)
    return began, JobRun(at=int(began.wall), result=result.value, length_s=length_s)


def _has_lost_slot(slot: float, calendar: tuple[str, ...], reading: TimerReading, wall: float) -> bool:
    """Return whether a run that was planned before the boot has not happened, and no other run follows soon."""
    has_run = reading.started.monotonic or reading.substate == "running"
    is_later = reading.next_at is not None and reading.next_at - wall > _SOON_S
    return slot <= wall and slot != reading.slot and calendar == reading.schedule.calendar and is_later and not has_run


def run_began(reading: TimerReading) -> Moment | None:
    """Return when the present run began, or None if there is none. A run may still be waiting for another unit."""
    if reading.is_busy:
        return reading.started
    return reading.fired if reading.substate == "running" else None


def run_limit_s(past: TimerHistory, reading: TimerReading, calendar_gap_s: float) -> float:
    """Return the seconds after which a run is stuck: it has kept the next one from starting, and is unusually long."""
    if reading.is_daemon:
        return inf
    gap_s = min(calendar_gap_s, reading.schedule.after_start_s)
    if gap_s == inf:
        # A pause that begins when the run ends says nothing about the run's length.
        pause_s = reading.schedule.after_end_s
        gap_s = _FIRST_RUN_S if past.longest_s is None or pause_s == inf else max(pause_s, _SOON_S)
    return max(gap_s, _SLACK * (past.longest_s or 0.0))


def state_of(reading: TimerReading, *, is_stuck: bool) -> TimerState:
    if reading.substate in ("dead", "failed"):
        return TimerState.OFF
    if run_began(reading) is not None:
        return TimerState.STUCK if is_stuck else TimerState.RUNNING
    if reading.substate == "elapsed":
        return TimerState.UNSCHEDULED if reading.schedule.repeats else TimerState.DONE
    return TimerState.WAITING
