"""Decides when a channel is reminded of an incident that has no news."""

from __future__ import annotations

from vagus_controller.config import Channel
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.routing import ChannelFilter
from vagus_controller.core.notifications.sent import SentLog
from vagus_controller.core.notifications.standby import CONFIRM_S, StandbyGate
from vagus_controller.core.notifications.waves import Waves


class Reminders:
    def __init__(self, sent: SentLog, channel_filter: ChannelFilter, waves: Waves, standby: StandbyGate) -> None:
        self._sent = sent
        self._filter = channel_filter
        self._waves = waves
        self._standby = standby

    def is_due(self, channel: Channel, view: IncidentReport, now: float) -> bool:
        sent = self._sent.get(channel.name, view.id)
        if sent is None or sent.over or not view.faults or view.acknowledged_by:
            return False
        confirms = sent.unconfirmed and now - max(sent.at, self._standby.leads_since) >= CONFIRM_S
        is_due = 0 < channel.repeat_s <= now - sent.at or self._waves.is_reminding(channel.name, view.id)
        return (confirms or (is_due and _has_reminders(view))) and self._filter.wants(channel, view)


def _has_reminders(view: IncidentReport) -> bool:
    facts = (fault.facts for fault in view.faults.values())
    return any(not isinstance(each, MachineFault) or each.check.has_reminders for each in facts)
