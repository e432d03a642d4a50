"""Holds back notifications, for example during quiet hours, and keeps the reasons why a channel was not notified.

A notification that is held back is not recorded as sent, so the next tick tries again. The notification is sent as soon
as no rule matches, unless it has become outdated by then.
"""

from __future__ import annotations

from collections.abc import Iterable

from vagus_controller.config import Channel, Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.failover.windows_text import quiet_hours
from vagus_controller.core.incidents.report import IncidentReport, NotificationKind
from vagus_controller.core.notifications import holds_text, wait
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.core.notifications.holds_text import HoldReason
from vagus_controller.core.notifications.sent import SentLog
from vagus_controller.core.notifications.silences import Silences


class Holds:
    def __init__(self, silences: Silences, incidents: CurrentIncidents, sent: SentLog) -> None:
        # Why channels were not notified, for each incident whose reasons have changed. The caller empties it.
        self.explanations: dict[int, tuple[str, ...]] = {}
        self._silences = silences
        self._incidents = incidents
        self._sent = sent
        self._quiet: dict[str, Windows] = {}

    def reconfigure(self, channels: Iterable[Channel]) -> None:
        self._quiet = {
            channel.name: Windows(tuple(Window(at=at, reason=holds_text.QUIET_HOURS) for at in channel.quiet))
            for channel in channels
        }

    def reason(
        self, channel: Channel, view: IncidentReport, kind: NotificationKind, now: float, wall: float | None
    ) -> HoldReason | None:
        """Return the first of the owner's settings that holds the notification back, or None."""
        sent = self._sent.get(channel.name, view.id)
        severity = sent.severity if kind in ("over", "update") and sent is not None else view.severity
        if severity not in channel.quiet_severities and self.active_quiet_hours(channel.name, wall):
            return HoldReason.QUIET_HOURS
        pending = self._incidents.pending[view.id][channel.name]
        # A fault that ended in silence is no news, even if its incident closes only after the silence.
        if not (pending.silence and self._is_unreported(channel, view)) or view.faults or view.is_between_occurrences:
            pending.silence = self._silences.reason(channel, view, now, wall)
        return pending.silence

    def active_quiet_hours(self, channel: str, wall: float | None) -> str:
        """Return a description of the channel's current quiet hours, or "" outside quiet hours."""
        return quiet_hours(self._quiet[channel].covering("", "", wall))

    def is_expected(self, channel: Channel, view: IncidentReport, now: float, wall: float | None) -> bool:
        """Return whether a maintenance window or a mute has kept the incident from the channel."""
        return self._is_unreported(channel, view) and bool(self._silences.reason(channel, view, now, wall))

    def explain(self, channel: Channel, view: IncidentReport, reason: HoldReason | None) -> None:
        """Record why the channel was not notified of the incident. If `reason` is None, clear that record."""
        pending, line = self._incidents.pending[view.id], ""
        has_eased = view.severity is not view.worst and pending[channel.name].explanation is not None
        if reason is not None:
            if not self._is_unreported(channel, view) or (reason is HoldReason.FILTERED and has_eased):
                return
            line = holds_text.not_notified(channel.name, reason, wait.wait_s(channel, view), ongoing=bool(view.faults))
        if pending[channel.name].explanation != line:
            pending[channel.name].explanation = line
            self.explanations[view.id] = tuple(filter(None, (each.explanation for each in pending.values())))

    def _is_unreported(self, channel: Channel, view: IncidentReport) -> bool:
        return view.state == "open" and not self._sent.is_open(channel.name, view.id)
