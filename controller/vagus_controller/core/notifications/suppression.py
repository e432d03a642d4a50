"""Rules that hold back a notification, for example during quiet hours or a maintenance window.

`suppression_reason` applies `RULES` in order and stops at the first rule that matches. A notification that is held back
is not recorded as sent, so the next tick tries again. The notification is sent as soon as no rule matches, unless it
has become outdated by then.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from enum import StrEnum
from typing import Final

from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.machine.fault import MachineFault, parse_fault
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.incidents.report import IncidentReport, NotificationKind
from vagus_controller.core.notifications import wait
from vagus_controller.core.notifications.mutes import is_muted
from vagus_controller.core.notifications.routing import affected_nodes, critical_consequences
from vagus_controller.models.records import Severity
from vagus_protocol.machine.check_names import CHECK_PREFIX
from vagus_protocol.machine.check_results import FailingCheck
from vagus_protocol.messages import Mute


class Suppression(StrEnum):
    ROUTINE_SPIKE = "routine spike"
    QUIET_HOURS = "quiet hours"
    MAINTENANCE = "maintenance"
    MUTE = "mute"
    BLIP = "blip"


class DueNotification(Struct, frozen=True, kw_only=True):
    """The input to the rules: a notification that is due for one channel, and the settings that may hold it back.

    `severity` is normally the incident's severity. For an update or a recovery, `severity` is taken from the channel's
    previous notification. `routine_spike` is true for a harmless load spike whose cause was reported to the channel
    before (see `spikes.py`). `wall` is the Unix time, or None if the time is unknown.
    """

    channel: config.Channel
    incident: IncidentReport
    kind: NotificationKind
    severity: Severity
    routine_spike: bool
    quiet_hours: Windows
    maintenance: Windows
    site_of: Callable[[str], str]
    wall: float | None
    # True while the incident may still turn out to be a blip (see `wait.py`).
    may_be_blip: bool = False
    now: float = 0.0
    # The mutes that apply now.
    mutes: tuple[Mute, ...] = ()
    # The IDs of the checks that are muted now.
    muted_checks: Collection[str] = ()


def _is_routine_spike(due: DueNotification) -> bool:
    return due.routine_spike


def _in_quiet_hours(due: DueNotification) -> bool:
    """Return whether the channel's quiet hours hold the notification back.

    The severities in the channel's `quiet_severities` are sent even during quiet hours.
    """
    return due.severity not in due.channel.quiet_severities and bool(due.quiet_hours.covering("", "", due.wall))


def _in_maintenance(due: DueNotification) -> bool:
    """Return whether a maintenance window covers the fleet, the failed site, or a node involved in the root cause."""
    incident = due.incident
    if incident.quorum_lost:
        # Only a fleet-wide maintenance window silences a lost quorum.
        return bool(due.maintenance.covering("", "", due.wall))
    if _harms_others(due, lambda node: bool(due.maintenance.covering(node, due.site_of(node), due.wall))):
        return False
    ends = [(_concerned(incident, node), due.site_of(node)) for node in affected_nodes(incident)]
    site = incident.cause.target if incident.cause.scope == "site" else ""
    silent = [each.subject for each in incident.troubles if site and each.is_cause and each.kind == "liveness"]
    if silent and all(due.maintenance.covering(node, due.site_of(node), due.wall) for node in silent):
        return True
    if (incident.cause.kind, incident.cause.scope) == ("liveness", "apart"):
        return all(due.maintenance.covering(*end, due.wall) for end in ends)
    return any(due.maintenance.covering(*end, due.wall) for end in ends or [("", site)])


def _is_muted(due: DueNotification) -> bool:
    """Return whether the fleet is muted, or each of the incident's causes involves a muted node."""
    incident = due.incident
    if due.muted_checks and _has_only_checks(incident, due.muted_checks):
        return True
    if not due.mutes or is_muted(due.mutes) or incident.quorum_lost:
        return is_muted(due.mutes)

    def covers(node: str) -> bool:
        return is_muted(due.mutes, _concerned(incident, node), due.site_of(node))

    # A node's own failure is not excused because its links lead to a muted peer.
    if _harms_others(due, covers) or (incident.cause.scope == "node" and not covers(incident.cause.target)):
        return False
    ongoing = [(fault.kind, fault.subject) for fault in incident.faults.values() if fault.is_cause]
    causes = ongoing or [(trouble.kind, trouble.subject) for trouble in incident.troubles if trouble.is_cause]
    return bool(causes) and all(any(map(covers, nodes_of(cause))) for cause in causes)


def _has_only_checks(incident: IncidentReport, checks: Collection[str]) -> bool:
    ongoing = [parse_fault(fault.subject)[2] for fault in incident.faults.values()]
    subjects = ongoing or [trouble.name for trouble in incident.troubles]
    return bool(subjects) and {CHECK_PREFIX + each for each in checks}.issuperset(subjects)


def _concerned(incident: IncidentReport, node: str) -> str:
    """Return `node`, unless it merely checks a service elsewhere. Return that service's node then, or ""."""
    cause = next((fault.facts for fault in incident.faults.values() if fault.is_cause), None)
    if isinstance(cause, MachineFault) and isinstance(cause.facts, FailingCheck) and cause.node == node:
        return node if cause.facts.note.passes_second else cause.facts.host
    return node


def is_silenced(due: DueNotification) -> bool:
    return _in_maintenance(due) or _is_muted(due)


def _harms_others(due: DueNotification, covers: Callable[[str], bool]) -> bool:
    """Return whether nodes that are not covered have a lasting outage, for example because they lost their relay."""
    return any(
        not any(map(covers, nodes_of((fault.kind, fault.subject)) or ("",)))
        and wait.has_lasted(fault, wait.wait_s(due.channel, due.incident), due.now)
        for fault in critical_consequences(due.incident)
    )


def _may_be_blip(due: DueNotification) -> bool:
    return due.may_be_blip


RULES: Final[tuple[tuple[Suppression, Callable[[DueNotification], bool]], ...]] = (
    (Suppression.ROUTINE_SPIKE, _is_routine_spike),
    (Suppression.QUIET_HOURS, _in_quiet_hours),
    (Suppression.MAINTENANCE, _in_maintenance),
    (Suppression.MUTE, _is_muted),
    (Suppression.BLIP, _may_be_blip),
)


def suppression_reason(due: DueNotification) -> Suppression | None:
    """Return the first rule that holds the notification back, or None if it may be sent."""
    return next((name for name, matches in RULES if matches(due)), None)
