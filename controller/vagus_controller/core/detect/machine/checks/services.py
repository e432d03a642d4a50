"""The checks of systemd units and of the owner's service checks."""

from __future__ import annotations

import re
from collections.abc import Iterator
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_controller.core.detect.machine.check import AT_ONCE, NOT_READY, WARM_UP_S, Check, Timing, never
from vagus_controller.core.detect.machine.observation import Observation
from vagus_protocol.messages import Units

CHECK_PREFIX: Final = "check:"
_KUBERNETES_UNITS: Final = re.compile(r"(k3s|k0s|rke2|kubelet|kube-apiserver|containerd|crio|etcd|snap\.microk8s)\b.*")
_NO_UNITS: Final = Units()


class FailedUnit(NamedTuple):
    name: str


class RestartingUnit(NamedTuple):
    name: str


class StoppedUnit(NamedTuple):
    name: str


class UnknownUnit(NamedTuple):
    name: str


class FailingCheck(NamedTuple):
    """`source` is the node that runs the check."""

    name: str
    source: str
    reason: str


def _units(seen: Observation) -> Units:
    return seen.report.units or _NO_UNITS


def _lacks_units(seen: Observation, _name: str) -> bool:
    return seen.report.units is None or bool(seen.report.units.error)


def _is_not_required(seen: Observation, name: str) -> bool:
    return name not in seen.rules.required


def _stopped(seen: Observation) -> Iterator[tuple[str, StoppedUnit]]:
    active = seen.trends.units.active
    for name in seen.rules.required:
        if active is not None and name not in active.running and name not in active.exited:
            yield name, StoppedUnit(name)


def _failing_checks(seen: Observation) -> Iterator[tuple[str, FailingCheck]]:
    """Many nodes may check one service, which is one fault."""
    for source, check in seen.witnesses.failing_checks(seen.node, seen.now):
        yield CHECK_PREFIX + check.name, FailingCheck(check.name, source, check.reason)


def _lacks_result(seen: Observation, subject: str) -> bool:
    check = seen.faults.get(("failing-check", subject))
    return isinstance(check, FailingCheck) and not seen.witnesses.has_result(check.source, check.name, seen.now)


def _has_lost_its_source(seen: Observation, subject: str) -> bool:
    check = seen.faults.get(("failing-check", subject))
    return isinstance(check, FailingCheck) and check.source in seen.witnesses.removed


def _runs_kubernetes(unit: str, _effect: str) -> bool:
    return _KUBERNETES_UNITS.fullmatch(unit) is not None


def _is_checked_by(unit: str, check: str) -> bool:
    """Return whether a check is named after a unit: "pihole" matches pihole-FTL.service, but no backup job."""
    name = re.escape(check.removeprefix(CHECK_PREFIX))
    return re.fullmatch(rf"{name}(d|-server|-ftl|@.*)?\.service", unit, re.IGNORECASE) is not None


def _read_log(unit: FailedUnit | RestartingUnit) -> str:
    return f"run `sudo journalctl -eu {quote(unit.name)}` to see why"


_CONSEQUENCES: Final = {
    "failing-check": _is_checked_by,
    **dict.fromkeys(("kubernetes-api-failure", NOT_READY), _runs_kubernetes),
}
_RECOVERY: Final = "{subject} on {node} has recovered"

CHECKS: Final[tuple[Check[Any], ...]] = (
    Check(
        code="failed-service",
        find=lambda seen: ((name, FailedUnit(name)) for name in _units(seen).failed if not name.endswith(".mount")),
        facts=FailedUnit,
        is_hidden=_lacks_units,
        title="{subject} failed on {node}",
        recovery=_RECOVERY,
        remedy=_read_log,
        explains=_CONSEQUENCES,
    ),
    Check(
        code="failed-service",
        find=lambda seen: ((name, RestartingUnit(name)) for name in _units(seen).restarting),
        facts=RestartingUnit,
        # An agent must watch a service for minutes to find a restart loop. That also makes a hold time needless.
        is_hidden=lambda seen, name: _lacks_units(seen, name) or seen.trends.watched_s < WARM_UP_S,
        timing=AT_ONCE,
        title="{subject} keeps restarting on {node}",
        recovery=_RECOVERY,
        remedy=_read_log,
        explains=_CONSEQUENCES,
    ),
    Check(
        code="failed-service",
        find=_stopped,
        facts=StoppedUnit,
        is_hidden=lambda seen, _: seen.trends.units.active is None,
        is_unwatched=_is_not_required,
        title="{subject} is not running on {node}",
        recovery=_RECOVERY,
        remedy=lambda unit: f"run `sudo systemctl start {quote(unit.name)}`",
        explains=_CONSEQUENCES,
    ),
    Check(
        code="failing-check",
        find=_failing_checks,
        facts=FailingCheck,
        is_hidden=_lacks_result,
        is_unwatched=_has_lost_its_source,
        title="{subject} fails on {node}",
        recovery="{subject} on {node} passes again",
        detail=lambda check: f"{check.source} reports: {check.reason or 'no answer'}",
        remedy=lambda _: "run `sudo ss -ltnp` to see whether the service listens, and check its log",
    ),
    Check(
        code="unknown-service-state",
        find=lambda seen: (
            (name, UnknownUnit(name)) for name in seen.rules.required if seen.trends.units.active is None
        ),
        facts=UnknownUnit,
        is_hidden=never,
        is_unwatched=_is_not_required,
        # An agent repeats its list of services every 10 minutes.
        timing=Timing(hold_s=900.0),
        title="the state of {subject} on {node} is unknown",
        recovery="the state of {subject} on {node} is known again",
        impact="vagus cannot tell whether this required service is running",
        remedy=lambda _: "upgrade the agent if it is older than 0.6, and check `systemctl status dbus`",
    ),
)
