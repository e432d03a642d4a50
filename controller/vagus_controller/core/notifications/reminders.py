"""Decides when a channel is reminded of an incident that has no news."""

from __future__ import annotations

from typing import Final

from msgspec import UNSET

from vagus_controller.config import Channel
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.core.notifications.sent import SentRecord
from vagus_controller.core.notifications.standby import CONFIRM_S
from vagus_controller.models.records import Severity
from vagus_faults.specs import BY_CODE

# The seconds between reminders on a channel that sets none. A warning slows down after its first reminder.
DEFAULT_REPEAT_S: Final = 14_400.0
_SLOW_REPEAT_S: Final = 86_400.0


def repeat_s(channel: Channel, view: IncidentReport, sent_at: float) -> float:
    """Return the seconds from the notification at `sent_at` to the next reminder, or 0 for no reminder."""
    if channel.repeat_s is not UNSET:
        return channel.repeat_s
    if view.is_between_occurrences:
        return _SLOW_REPEAT_S
    if view.severity is Severity.CRITICAL or view.as_of is None:
        return DEFAULT_REPEAT_S
    opened_at = view.as_of - (view.duration_s if view.lasted_s is None else view.lasted_s)
    return DEFAULT_REPEAT_S if sent_at - opened_at < DEFAULT_REPEAT_S else _SLOW_REPEAT_S


def is_due(
    channel: Channel, view: IncidentReport, sent: SentRecord, now: float, *, leads_since: float, joins_wave: bool
) -> bool:
    """`joins_wave` is true if a reminder of the same fault on another node is about to go out."""
    if sent.over or not (view.faults or view.is_between_occurrences) or view.acknowledged_by:
        return False
    confirms = sent.unconfirmed and now - max(sent.at, leads_since) >= CONFIRM_S
    is_time = 0 < repeat_s(channel, view, sent.at) <= now - sent.at or joins_wave
    if not view.faults:
        return confirms or (is_time and view.times > sent.times)
    if sent.expects_repeats and view.recurring:
        # A usual repeat is no reason for a reminder, unless it lasts for a whole interval.
        is_time = is_time and view.repeat is not None and now - view.repeat.began >= repeat_s(channel, view, sent.at)
    return confirms or (is_time and any(map(_has_reminders, view.faults.values())))


def _has_reminders(fault: IncidentFault) -> bool:
    # A restored fault has no facts until its node reports it again.
    spec = fault.facts.spec if isinstance(fault.facts, MachineFault) else BY_CODE.get(fault.state)
    return fault.kind != "machine" or spec is None or spec.has_reminders
