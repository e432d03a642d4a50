"""The faults of systemd units."""

from __future__ import annotations

import re
from collections.abc import Iterator
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.check_names import CHECK_PREFIX
from vagus_faults.observation import Observation
from vagus_faults.spec import (
    AT_ONCE,
    ETCD_MEMBER,
    NOT_READY,
    WARM_UP_S,
    FaultSpec,
    Timing,
    has_just_booted,
    never,
)
from vagus_faults.specs import jobs, workloads
from vagus_faults.specs.blind_spots import may_be_omitted
from vagus_protocol.messages import Units
from vagus_protocol.units import is_watched
from vagus_protocol.workloads import SNAP_DOCKER_UNIT, is_workload, needs_docker

_KUBERNETES_UNITS: Final = re.compile(
    r"(k3s(-agent|-node)?|rke2-(server|agent)|k0s(controller|worker)|snap\.microk8s\.daemon-.*"
    r"|kubelet|kube-apiserver|containerd|crio|etcd)\.service"
)
_ETCD_UNITS: Final = ("k3s.service", "rke2-server.service", "k0scontroller.service", "etcd.service")
_DOCKER_UNITS: Final = ("docker.service", f"{SNAP_DOCKER_UNIT}.service", "containerd.service")
_NO_UNITS: Final = Units()


class FailedUnit(NamedTuple):
    name: str
    is_job: bool = False


class RestartingUnit(NamedTuple):
    name: str


class StoppedUnit(NamedTuple):
    name: str


class UnknownUnit(NamedTuple):
    name: str


def _units(seen: Observation) -> Units:
    return seen.report.units or _NO_UNITS


def _aliases(seen: Observation) -> dict[str, str]:
    active = seen.trends.units.active
    return active.aliases if active is not None else {}


def _is_ignored_by_alias(seen: Observation, name: str) -> bool:
    aliases = (alias for alias, real_name in _aliases(seen).items() if real_name == name)
    return name not in seen.rules.required and any(map(seen.rules.ignores, aliases))


def _failed(seen: Observation) -> list[str]:
    names = _units(seen).failed + _units(seen).more_failed
    return [name for name in names if not name.endswith(".mount") and not _is_ignored_by_alias(seen, name)]


def _restarting(seen: Observation) -> list[str]:
    names = _units(seen).restarting + _units(seen).more_restarting
    return [name for name in names if not _is_ignored_by_alias(seen, name)]


def _may_still_loop(seen: Observation, name: str) -> bool:
    return may_be_omitted(seen, name) or seen.trends.watched_s < WARM_UP_S or seen.trends.loops.may_resume(name)


def _is_not_required(seen: Observation, name: str) -> bool:
    return name not in seen.rules.required


def _stopped(seen: Observation) -> Iterator[tuple[str, StoppedUnit]]:
    # Any service may be a job until the node's list of timers has arrived.
    awaits_timers = _units(seen).timers_revision and seen.trends.units.timers is None
    if (active := seen.trends.units.active) is None or awaits_timers:
        return
    for name in filter(is_watched, seen.rules.required):
        real_name = active.aliases.get(name, name)
        if is_workload(name) or real_name in active.running or real_name in active.exited or jobs.timers_of(seen, name):
            continue
        # A broken service is reported under its real name, unless that name is ignored.
        is_broken = real_name in _failed(seen) or real_name in _restarting(seen)
        if not is_broken or seen.rules.ignores(real_name):
            yield name, StoppedUnit(name)


def _may_be_stopped(seen: Observation, name: str) -> bool:
    """A service that has now failed under its real name has not recovered."""
    active = seen.trends.units.active
    return active is None or active.aliases.get(name, name) not in (*active.running, *active.exited)


def _is_job(seen: Observation, name: str) -> bool:
    """A job is not expected to keep running."""
    return seen.trends.units.knows_timers and bool(jobs.timers_of(seen, name))


def _has_not_run(seen: Observation, name: str) -> bool:
    """systemd forgets a failure at shutdown, and a timer's job may not run again for days."""
    return has_just_booted(seen) and _may_be_stopped(seen, name)


def _unknown(seen: Observation) -> Iterator[tuple[str, UnknownUnit]]:
    for name in seen.rules.required:
        is_unit_unknown = seen.trends.units.active is None or not is_watched(name)
        if timers := jobs.timers_of(seen, name):
            is_unit_unknown = any(jobs.is_unknown(seen, timer) for timer in timers)
        if workloads.is_unknown(seen, name) if is_workload(name) else is_unit_unknown:
            yield name, UnknownUnit(name)


def _explain_unknown(unit: UnknownUnit) -> str:
    if is_workload(unit.name):
        return "run `sudo vagus-agent doctor`"
    if unit.name.endswith(".timer"):
        return "upgrade the agent if it is older than the controller, or else run `sudo vagus-agent doctor`"
    if is_watched(unit.name):
        return "check `sudo systemctl status dbus --no-pager`"
    return (
        "this unit belongs to one login, command or container, and cannot be watched. Remove the rule that requires it"
    )


def runs_kubernetes(unit: str) -> bool:
    return _KUBERNETES_UNITS.fullmatch(unit) is not None


def _is_checked_by(unit: str, check: str) -> bool:
    """Return whether a check is named after a unit: "pihole" matches pihole-FTL.service, but no backup job."""
    name = re.escape(check.removeprefix(CHECK_PREFIX))
    return re.fullmatch(rf"{name}(d|-server|-ftl|@.*)?\.service", unit, re.IGNORECASE) is not None


def _is_needed_by(unit: str, other: str) -> bool:
    """systemd fails a socket once it has given up on the socket's service. Docker also needs containerd."""
    if unit == "containerd.service" and other in ("docker.service", "docker.socket"):
        return True
    return unit.endswith(".service") and other == f"{unit.removesuffix('.service')}.socket"


def _runs_container(unit: str, subject: str) -> bool:
    return unit in _DOCKER_UNITS and needs_docker(subject)


def _read_log(unit: FailedUnit | RestartingUnit) -> str:
    return f"run `sudo journalctl -eu {quote(unit.name)} --no-pager` to see why"


_CONSEQUENCES: Final = {
    "failing-check": _is_checked_by,
    "failed-service": _is_needed_by,
    **dict.fromkeys(("failed-workload", "unresponsive-runtime", "blind-spot"), _runs_container),
    **dict.fromkeys(("kubernetes-api-failure", NOT_READY), lambda unit, _: runs_kubernetes(unit)),
    ETCD_MEMBER: lambda unit, _: unit in _ETCD_UNITS,
}
_FAILED_SERVICE: Final[dict[str, Any]] = {
    "code": "failed-service",
    # A unit also stops failing when its owner stops or removes it.
    "recovery": "{subject} on {node} is no longer failing",
    "explains": _CONSEQUENCES,
    "stops_a_server": True,
}

SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        **_FAILED_SERVICE,
        find=lambda seen: ((name, FailedUnit(name, bool(jobs.timers_of(seen, name)))) for name in _failed(seen)),
        facts=FailedUnit,
        is_hidden=lambda seen, name: may_be_omitted(seen, name) or jobs.may_have_failed(seen, name),
        is_forgotten=_has_not_run,
        is_unwatched=_is_ignored_by_alias,
        title="{subject} failed on {node}",
        remedy=_read_log,
        can_be_harmless=True,
    ),
    FaultSpec(
        **_FAILED_SERVICE,
        find=lambda seen: ((name, RestartingUnit(name)) for name in _restarting(seen)),
        facts=RestartingUnit,
        earlier_s=lambda seen, name, _: _units(seen).restarting_s.get(name, 0.0),
        # An agent must watch a service for minutes to find a restart loop. That also makes a hold time needless.
        is_hidden=_may_still_loop,
        is_unwatched=_is_ignored_by_alias,
        timing=AT_ONCE,
        title="{subject} keeps restarting on {node}",
        remedy=_read_log,
        can_be_harmless=True,
    ),
    FaultSpec(
        **_FAILED_SERVICE,
        find=_stopped,
        facts=StoppedUnit,
        is_hidden=lambda seen, name: _may_be_stopped(seen, name) and not _is_job(seen, name),
        is_unwatched=lambda seen, name: _is_not_required(seen, name) or not is_watched(name),
        title="{subject} is not running on {node}",
        remedy=lambda unit: f"run `sudo systemctl start {quote(unit.name)}`",
    ),
    FaultSpec(
        code="unknown-service-state",
        find=_unknown,
        facts=UnknownUnit,
        is_hidden=never,
        is_unwatched=_is_not_required,
        # An agent repeats its list of services every 10 minutes.
        timing=Timing(hold_s=900.0),
        title="the state of {subject} on {node} is unknown",
        recovery="the state of {subject} on {node} is known again",
        impact="vagus cannot tell whether this required service is running",
        remedy=_explain_unknown,
        has_reminders=False,
    ),
)
