"""The faults of required jobs, which are the units that systemd's timers start.

A job's subject is its unit, whether the rule names the unit or its timer. The rows share their code with a failed unit,
so a job that hangs, is killed and is then switched off stays one fault until it works again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from shlex import quote
from typing import Any, Final, NamedTuple, TypeVar

from vagus_faults.observation import Observation
from vagus_faults.spec import FaultSpec, has_just_booted
from vagus_protocol.messages import RunResult, Timer, TimerState
from vagus_protocol.units import default_unit, has_failed

F = TypeVar("F")
# The state of a required timer that the node does not have.
_ABSENT: Final = "absent"


class StoppedTimer(NamedTuple):
    timer: str
    state: str


class StuckJob(NamedTuple):
    unit: str


class FailedJob(NamedTuple):
    unit: str


class MissedJob(NamedTuple):
    unit: str
    result: str


def timers_of(seen: Observation, name: str) -> list[Timer]:
    """Return the timers that a rule's name stands for. The list is empty for a service that must keep running."""
    listed = seen.trends.units.timers or ()
    if name.endswith(".timer"):
        absent = Timer(name=name, unit=default_unit(name), state=_ABSENT)
        return [timer for timer in listed if timer.name == name] or [absent]
    active = seen.trends.units.active
    unit = active.aliases.get(name, name) if active is not None else name
    own = [timer for timer in listed if timer.unit == unit and not timer.starts_daemon]
    # A timer that is off may be a leftover, beside another timer or a service that now keeps running.
    is_running = active is not None and unit in (*active.running, *active.exited)
    return [timer for timer in own if timer.state != TimerState.OFF] or ([] if is_running else own)


def is_unknown(seen: Observation, timer: Timer) -> bool:
    units = seen.report.units
    return not seen.trends.units.knows_timers or (timer.state == _ABSENT and units is not None and units.omits_timers)


def _required(seen: Observation) -> Iterator[Timer]:
    return (timer for name in seen.rules.required for timer in timers_of(seen, name))


def _where(facts_of: Callable[[Timer], F | None]) -> Callable[[Observation], Iterator[tuple[str, F]]]:
    def find(seen: Observation) -> Iterator[tuple[str, F]]:
        for timer in _required(seen):
            if not _is_unseen(seen, timer) and (facts := facts_of(timer)) is not None:
                yield timer.unit, facts

    return find


def _is_unseen(seen: Observation, timer: Timer) -> bool:
    """A timer that has itself failed is reported as a failed unit."""
    return is_unknown(seen, timer) or has_failed(seen.report.units, timer.name)


def _is_hidden(seen: Observation, unit: str) -> bool:
    own = (timer for timer in _required(seen) if timer.unit == unit)
    return not seen.trends.units.knows_timers or any(_is_unseen(seen, timer) for timer in own)


def may_have_failed(seen: Observation, unit: str) -> bool:
    """Return whether a required job's last result is out of sight, so that its failure must not end."""
    lists_timers = seen.report.units is not None and seen.report.units.timers_revision > 0
    return lists_timers and not seen.trends.units.knows_timers and not _is_not_required(seen, unit)


def _is_not_required(seen: Observation, unit: str) -> bool:
    """Only the list of timers shows which unit a required timer starts."""
    if unit in seen.rules.required or any(timer.unit == unit for timer in _required(seen)):
        return False
    return seen.trends.units.timers is not None or not any(name.endswith(".timer") for name in seen.rules.required)


def _stopped(timer: Timer) -> StoppedTimer | None:
    is_stopped = timer.state in (TimerState.OFF, TimerState.UNSCHEDULED, _ABSENT)
    return StoppedTimer(timer.name, timer.state) if is_stopped else None


def _failed(timer: Timer) -> FailedJob | None:
    return FailedJob(timer.unit) if timer.last and timer.last.result == RunResult.FAILED else None


def _missed(timer: Timer) -> MissedJob | None:
    is_missed = timer.last and timer.last.result in (RunResult.SKIPPED, RunResult.MISSED)
    return MissedJob(timer.unit, timer.last.result) if timer.last and is_missed else None


def _explain_stop(stop: StoppedTimer) -> str:
    reasons: dict[str, str] = {_ABSENT: "does not exist", TimerState.UNSCHEDULED: "plans no further run"}
    return f"the timer {stop.timer} {reasons.get(stop.state, 'is switched off')}"


def _restart_timer(stop: StoppedTimer) -> str:
    if stop.state == _ABSENT:
        return "install the timer, or remove the rule that requires it"
    if stop.state == TimerState.UNSCHEDULED:
        return "check the timer's schedule. One that counts from the last run also needs OnBootSec="
    return f"run `sudo systemctl start {quote(stop.timer)}`, and check that the timer is enabled"


def _explain_miss(miss: MissedJob) -> str:
    if miss.result == RunResult.SKIPPED:
        return "its timer fired, but a condition or a dependency kept the job from starting"
    return "the run was due while the node was off. With Persistent=true, the timer would make up for that"


def _start_job(miss: MissedJob) -> str:
    unit = quote(miss.unit)
    if miss.result == RunResult.SKIPPED:
        return f"run `sudo journalctl -eu {unit} --no-pager` to see why"
    return f"run `sudo systemctl start --no-block {unit}`"


_JOB: Final[dict[str, Any]] = {
    "code": "failed-service",
    "recovery": "{subject} on {node} is no longer failing",
    "is_hidden": _is_hidden,
    "is_unwatched": _is_not_required,
}

SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        **_JOB,
        find=_where(_stopped),
        facts=StoppedTimer,
        title="{subject} is no longer scheduled on {node}",
        detail=_explain_stop,
        remedy=_restart_timer,
    ),
    FaultSpec(
        **_JOB,
        find=_where(lambda timer: StuckJob(timer.unit) if timer.state == TimerState.STUCK else None),
        facts=StuckJob,
        is_forgotten=lambda seen, _: has_just_booted(seen),
        title="{subject} has not finished on {node}",
        impact="the next run is overdue, and cannot start until this one ends",
        remedy=lambda job: f"run `sudo systemctl status {quote(job.unit)} --no-pager` to see what it is doing",
    ),
    # systemd no longer marks the unit as failed, but the job has not succeeded since.
    FaultSpec(
        **_JOB,
        find=_where(_failed),
        facts=FailedJob,
        title="{subject} failed on {node}",
        remedy=lambda job: f"run `sudo journalctl -eu {quote(job.unit)} --no-pager` to see why",
    ),
    FaultSpec(
        **_JOB,
        find=_where(_missed),
        facts=MissedJob,
        title="{subject} missed a run on {node}",
        detail=_explain_miss,
        remedy=_start_job,
    ),
)
