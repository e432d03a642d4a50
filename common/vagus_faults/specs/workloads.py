"""The faults of containers and user services, and of the runtimes that run them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from vagus_faults.check_names import is_checked_by
from vagus_faults.check_results import FAILING_CHECK
from vagus_faults.observation import Observation
from vagus_faults.spec import AT_ONCE, WARM_UP_S, FaultSpec, has_just_booted, same_subject
from vagus_faults.specs.blind_spots import BLIND_SPOT_COLUMNS
from vagus_protocol import workloads
from vagus_protocol.messages import RuntimeProblem, Workload
from vagus_protocol.workloads import RuntimeCause, WorkloadState

F = TypeVar("F")

# An agent that has just started needs up to this many seconds to find its runtimes.
_FIRST_POLL_S: Final = 60.0
# These states show neither a fault nor a recovery.
_UNDECIDED: Final = (WorkloadState.STARTING, WorkloadState.WAITING, WorkloadState.REPEATING, WorkloadState.UNREADABLE)
# The owner may also have stopped or removed the workload, so this does not say that it runs.
_RECOVERY: Final = "the fault of {subject} on {node} has ended"


class RestartingWorkload(NamedTuple):
    workload: Workload


class DeadWorkload(NamedTuple):
    workload: Workload


class FailedUserService(NamedTuple):
    workload: Workload


class UnreadableContainer(NamedTuple):
    workload: Workload


class UnhealthyContainer(NamedTuple):
    workload: Workload


class StoppedWorkload(NamedTuple):
    workload: Workload


class RepeatingService(NamedTuple):
    workload: Workload


def _broken(seen: Observation) -> tuple[Workload, ...]:
    return seen.report.workloads.broken if seen.report.workloads is not None else ()


def _in_state(state: WorkloadState, facts: Callable[[Workload], F]) -> Callable[[Observation], list[tuple[str, F]]]:
    # The age is left out, because facts that change would make a new verdict for each report.
    return lambda seen: [
        (each.name, facts(replace(each, lasted_s=0.0))) for each in _broken(seen) if each.state == state
    ]


def _failed_services(seen: Observation) -> list[tuple[str, FailedUserService]]:
    dead = _in_state(WorkloadState.DEAD, FailedUserService)(seen)
    return [(name, facts) for name, facts in dead if facts.workload.runtime == workloads.SYSTEMD]


def _lasted_s(seen: Observation, name: str, _facts: object) -> float:
    return max(each.lasted_s for each in _broken(seen) if each.name == name)


def _problems(seen: Observation) -> tuple[RuntimeProblem, ...]:
    return seen.report.workloads.problems if seen.report.workloads is not None else ()


def _listed(seen: Observation, name: str) -> Workload | None:
    return next((each for each in seen.trends.workloads.listed or () if each.name == name), None)


def _has_not_looked(seen: Observation) -> bool:
    return seen.report.workloads is None and seen.trends.watched_s < _FIRST_POLL_S


def _causes(seen: Observation, name: str) -> set[str]:
    """Return the reasons why a workload may be missing from the list."""
    return {problem.cause for problem in _problems(seen) if workloads.may_run_in(problem, name)}


def is_unknown(seen: Observation, name: str) -> bool:
    """Return whether vagus cannot tell if a workload runs."""
    if _has_not_looked(seen) or seen.trends.workloads.listed is None:
        return True
    if (workload := _listed(seen, name)) is not None:
        return workload.state == WorkloadState.UNREADABLE
    return bool(_causes(seen, name) - {RuntimeCause.STOPPED})


def _may_be_broken(seen: Observation, name: str) -> bool:
    if (workload := _listed(seen, name)) is None:
        return is_unknown(seen, name) or bool(_causes(seen, name))
    return workload.state in _UNDECIDED


def _has_not_run(seen: Observation, name: str) -> bool:
    workload = _listed(seen, name)
    return has_just_booted(seen) and (workload is None or workload.state != WorkloadState.RUNNING)


def _may_still_loop(seen: Observation, name: str) -> bool:
    workload = _listed(seen, name)
    if workload is not None and workload.state == WorkloadState.STOPPED:
        return False
    may_resume = seen.trends.loops.may_resume(name) and name not in seen.trends.workloads.looped
    is_undecided = workload is not None and (workload.undecided or may_resume)
    return is_undecided or seen.trends.watched_s < WARM_UP_S or _may_be_broken(seen, name)


def _stopped(seen: Observation) -> Iterator[tuple[str, StoppedWorkload]]:
    for name in filter(workloads.is_workload, seen.rules.required):
        workload = _listed(seen, name) or Workload(name=name, runtime="", state=WorkloadState.STOPPED.value)
        is_down = workload.state in (WorkloadState.STOPPED, WorkloadState.WAITING, WorkloadState.REPEATING)
        if is_down and not is_unknown(seen, name):
            yield name, StoppedWorkload(workload)


def _hanging(seen: Observation) -> list[tuple[str, RuntimeProblem]]:
    return [(workloads.runtime_name(each), each) for each in _problems(seen) if each.cause == RuntimeCause.HANGS]


def _unwatched(seen: Observation) -> list[tuple[str, RuntimeProblem]]:
    return [(workloads.runtime_name(each), each) for each in _problems(seen) if workloads.is_blind_spot(each)]


def _has_not_answered(seen: Observation, runtime: str) -> bool:
    return _has_not_looked(seen) or runtime in map(workloads.runtime_name, _problems(seen))


_FAILED_WORKLOAD: Final[dict[str, Any]] = {
    "code": "failed-workload",
    "recovery": _RECOVERY,
    "comes_in_groups": True,
    "explains": {FAILING_CHECK: is_checked_by},
    "stops_a_server": True,
}
_UNKNOWN_STATES: Final = {"unknown-service-state": lambda _, name: workloads.is_workload(name)}

SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="unresponsive-runtime",
        find=_hanging,
        facts=RuntimeProblem,
        is_hidden=_has_not_answered,
        title="{subject} is not responding on {node}",
        recovery="{subject} on {node} responds again",
        impact="it may not restart what crashes, and vagus cannot watch what it runs",
        remedy=workloads.hang_remedy,
        explains=_UNKNOWN_STATES,
    ),
    FaultSpec(
        **_FAILED_WORKLOAD,
        find=_in_state(WorkloadState.RESTARTING, RestartingWorkload),
        facts=RestartingWorkload,
        earlier_s=_lasted_s,
        is_hidden=_may_still_loop,
        timing=AT_ONCE,
        title="{subject} keeps restarting on {node}",
        remedy=lambda facts: workloads.log_remedy(facts.workload),
        can_be_harmless=True,
    ),
    FaultSpec(
        **_FAILED_WORKLOAD,
        find=_failed_services,
        facts=FailedUserService,
        is_forgotten=_has_not_run,
        is_hidden=_may_be_broken,
        title="{subject} failed on {node}",
        remedy=lambda facts: workloads.log_remedy(facts.workload),
        can_be_harmless=True,
    ),
    FaultSpec(
        **_FAILED_WORKLOAD,
        find=_in_state(WorkloadState.DEAD, DeadWorkload),
        facts=DeadWorkload,
        is_hidden=_may_be_broken,
        title="{subject} has died on {node}",
        impact="it stays down despite its restart policy",
        remedy=lambda facts: workloads.revive_remedy(facts.workload),
        can_be_harmless=True,
    ),
    FaultSpec(
        **_FAILED_WORKLOAD,
        find=_in_state(WorkloadState.UNHEALTHY, UnhealthyContainer),
        facts=UnhealthyContainer,
        earlier_s=_lasted_s,
        is_hidden=_may_be_broken,
        title="{subject} is unhealthy on {node}",
        remedy=lambda facts: workloads.health_remedy(facts.workload),
        can_be_harmless=True,
    ),
    FaultSpec(
        **_FAILED_WORKLOAD,
        find=_stopped,
        facts=StoppedWorkload,
        is_hidden=is_unknown,
        is_unwatched=lambda seen, name: name not in seen.rules.required,
        title="{subject} is not running on {node}",
        remedy=lambda facts: workloads.start_remedy(facts.workload),
    ),
    FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=_unwatched,
        facts=RuntimeProblem,
        is_hidden=_has_not_answered,
        title="vagus cannot watch {subject} on {node}",
        detail=lambda problem: workloads.explain_blind_spot(problem)[0],
        impact="a crash there would go unnoticed",
        remedy=lambda problem: workloads.explain_blind_spot(problem)[1],
        explains=_UNKNOWN_STATES,
    ),
    FaultSpec(
        code="blind-spot",
        find=_in_state(WorkloadState.UNREADABLE, UnreadableContainer),
        facts=UnreadableContainer,
        is_hidden=_may_be_broken,
        title="vagus cannot watch {subject} on {node}",
        recovery=_RECOVERY,
        can_be_harmless=True,
        has_reminders=False,
        impact="its runtime lists it but cannot read it, so it may be damaged",
        remedy=lambda facts: workloads.inspect_remedy(facts.workload),
        explains={"unknown-service-state": same_subject},
    ),
    FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=_in_state(WorkloadState.REPEATING, RepeatingService),
        facts=RepeatingService,
        earlier_s=_lasted_s,
        is_hidden=lambda seen, name: seen.trends.watched_s < WARM_UP_S or is_unknown(seen, name),
        timing=AT_ONCE,
        title="{subject} may be crashing on {node}",
        impact="it has started many times, and vagus needs its read-only helper to tell a crash from a timer",
        remedy=lambda _: f"run `{workloads.WATCH_COMMAND}`",
    ),
)
