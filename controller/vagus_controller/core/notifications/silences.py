"""Decides whether a maintenance window or a mute covers an incident.

A mute holds back notifications as a maintenance window does, but starts at once and leaves failover on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Literal, NamedTuple

from vagus_controller.config import Channel
from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.subject import as_fault
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications import wait
from vagus_controller.core.notifications.holds_text import HoldReason
from vagus_controller.core.notifications.routing import affected_nodes, critical_consequences
from vagus_controller.models.names import fold, same_name
from vagus_faults.check_names import CHECK_PREFIX
from vagus_faults.check_results import FailingCheck
from vagus_protocol.messages import Mute


class CheckMute(NamedTuple):
    """The mute of the check whose subject is `target`. It is saved with the check, which has only its end."""

    target: str
    until: float
    since: float = 0.0
    who: str = ""
    scope: Literal["check"] = "check"


class Silences:
    """Holds every mute. The rest of the controller asks here, and keeps no copy."""

    def __init__(self, windows: Windows, site_of: Callable[[str], str]) -> None:
        self.mutes: tuple[Mute | CheckMute, ...] = ()
        self.windows = windows
        self._site_of = site_of
        self._check_ids: dict[str, str] = {}

    def set_mutes(self, mutes: Iterable[Mute]) -> None:
        """Replace the mutes of the fleet, its sites and its nodes."""
        self.mutes = (*mutes, *(each for each in self.mutes if isinstance(each, CheckMute)))

    def set_checks(self, checks: Mapping[str, CheckOptions]) -> None:
        """Replace the checks, which are listed by name, and their mutes."""
        self._check_ids = {fold(name): each.id for name, each in checks.items()}
        muted = (CheckMute(CHECK_PREFIX + each.id, each.muted_until) for each in checks.values() if each.muted_until)
        self.mutes = (*without_checks(self.mutes), *muted)

    def active_mutes(self, wall: float | None) -> list[Mute | CheckMute]:
        """Return the mutes that apply at Unix time `wall`. A clock that is unknown or far behind silences nothing."""
        return [mute for mute in self.mutes if wall is not None and mute.since <= wall < mute.until]

    def cover(self, name: str, wall: float | None) -> bool:
        """Return whether a window or a mute covers a node, a check's subject, or the whole fleet if `name` is ""."""
        if name.startswith(CHECK_PREFIX):
            return name in self._silent_checks(wall)
        site = self._site_of(name) if name else ""
        mutes = without_checks(self.active_mutes(wall))
        return bool(self.windows.covering(name, site, wall)) or is_muted(mutes, name, site)

    def is_in_window(self, name: str, wall: float | None) -> bool:
        """Return whether a window covers `name`, as in `cover`."""
        if name.startswith(CHECK_PREFIX):
            return name in self.checks_in_window(wall)
        return bool(self.windows.covering(name, self._site_of(name) if name else "", wall))

    def reason(self, channel: Channel, view: IncidentReport, now: float, wall: float | None) -> HoldReason | None:
        if self._in_maintenance(channel, view, now, wall):
            return HoldReason.MAINTENANCE
        if (checks := self._silent_checks(wall)) and (subjects := _subjects(view)) and checks.keys() >= set(subjects):
            return checks[subjects[0]]
        return HoldReason.MUTE if self._is_muted(channel, view, now, wall) else None

    def _silent_checks(self, wall: float | None) -> dict[str, HoldReason]:
        """Return why each silenced check is silent, by the subject of its faults."""
        silent = {mute.target: HoldReason.MUTE for mute in self.active_mutes(wall) if mute.scope == "check"}
        return silent | dict.fromkeys(self.checks_in_window(wall), HoldReason.MAINTENANCE)

    def checks_in_window(self, wall: float | None) -> set[str]:
        return {self.subject_of(window.target) for window in self.windows.open_for_checks(wall)}

    def subject_of(self, check: str) -> str:
        """The settings file names a check. If no check has that name now, it is the ID of a renamed one."""
        return check if check.startswith(CHECK_PREFIX) else CHECK_PREFIX + self._check_ids.get(fold(check), check)

    def _in_maintenance(self, channel: Channel, view: IncidentReport, now: float, wall: float | None) -> bool:
        """Return whether a window covers the fleet, the failed site, or a node involved in the root cause."""

        def covers(node: str) -> bool:
            return bool(self.windows.covering(node, self._site_of(node), wall))

        if view.quorum_lost:
            # Only a fleet-wide maintenance window silences a lost quorum.
            return bool(self.windows.covering("", "", wall))
        if _harms_others(channel, view, covers, now):
            return False
        site = view.cause.target if view.cause.scope == "site" else ""
        silent = [each.subject for each in view.troubles if site and each.is_cause and each.kind == "liveness"]
        if silent and all(map(covers, silent)):
            return True
        if view.cause.is_lossy_pairs:
            return _all_causes_involve(view, covers)
        ends = [(_concerned(view, node), self._site_of(node)) for node in affected_nodes(view)]
        if (view.cause.kind, view.cause.scope) == ("liveness", "apart"):
            return all(self.windows.covering(*end, wall) for end in ends)
        return any(self.windows.covering(*end, wall) for end in ends or [("", site)])

    def _is_muted(self, channel: Channel, view: IncidentReport, now: float, wall: float | None) -> bool:
        """Return whether the fleet is muted, or each of the incident's causes involves a muted node."""
        mutes = without_checks(self.active_mutes(wall))
        if not mutes or is_muted(mutes) or view.quorum_lost:
            return is_muted(mutes)

        def covers(node: str) -> bool:
            return is_muted(mutes, _concerned(view, node), self._site_of(node))

        # A node's own failure is not excused because its links lead to a muted peer.
        if _harms_others(channel, view, covers, now) or (view.cause.scope == "node" and not covers(view.cause.target)):
            return False
        return _all_causes_involve(view, covers)


def without_checks(mutes: Iterable[Mute | CheckMute]) -> tuple[Mute, ...]:
    return tuple(mute for mute in mutes if isinstance(mute, Mute))


def is_muted(mutes: Iterable[Mute], node: str = "", site: str = "") -> bool:
    """Return whether one of the mutes covers the whole fleet, `node` or `site`."""
    return any(
        mute.scope == "fleet" or same_name(mute.target, site if mute.scope == "site" else node) for mute in mutes
    )


def _all_causes_involve(view: IncidentReport, covers: Callable[[str], bool]) -> bool:
    ongoing = [fault.key for fault in view.faults.values() if fault.is_cause]
    causes = ongoing or view.listed_keys(causes_only=True)
    return bool(causes) and all(any(map(covers, nodes_of(cause))) for cause in causes)


def _subjects(incident: IncidentReport) -> list[str]:
    ongoing = [as_fault(fault.about).name for fault in incident.faults.values()]
    return ongoing or [trouble.name for trouble in incident.troubles]


def _concerned(incident: IncidentReport, node: str) -> str:
    """Return `node`, unless it merely checks a service elsewhere. Return that service's node then, or ""."""
    cause = next((fault.facts for fault in incident.faults.values() if fault.is_cause), None)
    if isinstance(cause, MachineFault) and isinstance(cause.facts, FailingCheck) and cause.node == node:
        return node if cause.facts.note.passes_second else cause.facts.host
    return node


def _harms_others(channel: Channel, view: IncidentReport, covers: Callable[[str], bool], now: float) -> bool:
    """Return whether nodes that are not covered have a lasting outage, for example because they lost their relay."""
    return any(
        not any(map(covers, nodes_of(fault.key) or ("",))) and wait.has_lasted(fault, wait.wait_s(channel, view), now)
        for fault in critical_consequences(view)
    )
