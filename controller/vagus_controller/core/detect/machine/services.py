"""Finds the symptoms of a node's systemd units and service checks."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from vagus_controller.core.detect.machine.facts import (
    FailedUnit,
    FailingCheck,
    HealthCode,
    MissingMount,
    RestartingUnit,
    StoppedUnit,
    UnknownUnit,
)
from vagus_controller.core.detect.machine.symptoms import Symptom
from vagus_protocol.messages import ActiveServices, LinkState, Report, Service

_ESCAPE: Final = re.compile(rb"\\x([0-9a-f]{2})")
# Seconds for which the state of a required service may be unknown. An agent repeats its list every 10 minutes.
_UNKNOWN_S: Final = 900.0


class UnitWatch:
    """`active` holds the node's active services, or None while they are unknown."""

    def __init__(self) -> None:
        self.active: ActiveServices | None = None
        self._list: ActiveServices | None = None
        self._list_version: tuple[str, int] | None = None

    def symptoms(self, report: Report, required: Iterable[str]) -> Iterator[Symptom]:
        units = report.units
        if units is not None and units.active is not None:
            self._list, self._list_version = units.active, (report.session, units.revision)
        is_current = units is not None and not units.error and self._list_version == (report.session, units.revision)
        self.active = self._list if is_current else None
        failed, restarting = (units.failed, units.restarting) if units is not None else ((), ())
        for name in required:
            if self.active is None:
                yield Symptom(HealthCode.UNKNOWN_SERVICE, name, UnknownUnit(name), _UNKNOWN_S)
            elif name not in (*self.active.running, *self.active.exited, *failed, *restarting):
                yield Symptom(HealthCode.FAILED_SERVICE, name, StoppedUnit(name))
        for name in failed:
            if name.endswith(".mount"):
                mount = _mount_point(name)
                yield Symptom(HealthCode.MISSING_MOUNT, mount, MissingMount(mount))
            else:
                yield Symptom(HealthCode.FAILED_SERVICE, name, FailedUnit(name))
        for name in restarting:
            # The agent has already watched the loop for minutes.
            yield Symptom(HealthCode.FAILED_SERVICE, name, RestartingUnit(name), 0.0)


def _mount_point(unit: str) -> str:
    """Return the path that a mount unit is named after; see systemd-escape(1)."""
    path = "/" + unit.removesuffix(".mount").replace("-", "/").strip("/")
    return _ESCAPE.sub(lambda match: bytes([int(match[1], 16)]), path.encode()).decode(errors="replace")


def failing_checks(report: Report) -> Iterator[Service]:
    """Yield the failing checks, except those of a peer that the node cannot reach, which is a fault of its own."""
    for check in report.services:
        if not check.ok and not _is_unreachable(report, check.peer):
            yield check


def _is_unreachable(report: Report, peer: str) -> bool:
    links = [link for link in report.links if link.peer == peer]
    in_use = [link for link in links if link.current] or links
    return bool(in_use) and all(link.state is LinkState.DOWN for link in in_use)


def check_symptom(check: Service, source: str) -> Symptom:
    return Symptom(HealthCode.FAILING_CHECK, f"check:{check.name}", FailingCheck(check.name, source, check.reason))
