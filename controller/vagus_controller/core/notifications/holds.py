"""Applies the rules of `suppression.py`, and keeps the reasons why a channel was not notified."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable

from msgspec.structs import replace

from vagus_controller.config import Channel, Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.failover.windows_text import quiet_hours
from vagus_controller.core.incidents.report import IncidentReport, NotificationKind
from vagus_controller.core.notifications import holds_text, wait
from vagus_controller.core.notifications.mutes import active_mutes, is_muted
from vagus_controller.core.notifications.sent import SentLog
from vagus_controller.core.notifications.suppression import (
    DueNotification,
    Suppression,
    is_silenced,
    suppression_reason,
)
from vagus_protocol.messages import Mute


class Holds:
    def __init__(self, windows: Windows, site_of: Callable[[str], str], sent: SentLog) -> None:
        self._windows = windows
        self.mutes: tuple[Mute, ...] = ()
        # The Unix time at which each check's mute ends, by the check's ID.
        self.muted_checks: dict[str, float] = {}
        self._site_of = site_of
        self._sent = sent
        self._quiet: dict[str, Windows] = {}
        # Why channels have not been notified of each incident, and the incidents for which that has changed.
        self._silences: dict[int, dict[str, str]] = {}
        self._explanations: dict[int, tuple[str, ...]] = {}

    def reconfigure(self, channels: Iterable[Channel]) -> None:
        self._quiet = {
            channel.name: Windows(tuple(Window(at=at, reason=holds_text.QUIET_HOURS) for at in channel.quiet))
            for channel in channels
        }

    def reason(
        self,
        channel: Channel,
        view: IncidentReport,
        kind: NotificationKind,
        now: float,
        wall: float | None,
        *,
        routine_spike: bool,
        may_be_blip: bool,
    ) -> Suppression | None:
        """Return what holds the notification back, or None if it may be sent."""
        sent = self._sent.get(channel.name, view.id)
        severity = sent.severity if kind in ("over", "update") and sent is not None else view.severity
        due = replace(self._due(channel, view, wall), kind=kind, severity=severity, now=now)
        reason = suppression_reason(replace(due, routine_spike=routine_spike, may_be_blip=may_be_blip))
        if reason is None:
            self._explain(channel, view, "")
        elif self._is_unreported(channel, view) and reason is Suppression.ROUTINE_SPIKE:
            is_stolen = "steal" in view.spike_causes
            self._explain(channel, view, holds_text.routine_spike(channel.name, is_stolen=is_stolen))
        elif self._is_unreported(channel, view) and reason is Suppression.BLIP and view.is_due_to_reboot:
            self._explain(channel, view, holds_text.clean_reboot(channel.name))
        elif self._is_unreported(channel, view):
            why = holds_text.suppressed(channel.name, reason, wait.wait_s(channel, view), ongoing=bool(view.faults))
            self._explain(channel, view, why)
        return reason

    def _due(self, channel: Channel, view: IncidentReport, wall: float | None) -> DueNotification:
        return DueNotification(
            channel=channel,
            incident=view,
            kind="began",
            severity=view.severity,
            routine_spike=False,
            quiet_hours=self._quiet[channel.name],
            maintenance=self._windows,
            mutes=active_mutes(self.mutes, wall),
            muted_checks=[key for key, until in self.muted_checks.items() if wall is not None and wall < until],
            site_of=self._site_of,
            wall=wall,
        )

    def active_quiet_hours(self, channel: str, wall: float | None) -> str:
        """Return a description of the channel's current quiet hours, or "" outside quiet hours."""
        return quiet_hours(self._quiet[channel].covering("", "", wall))

    def is_fleet_silenced(self, wall: float | None) -> bool:
        return bool(self._windows.covering("", "", wall)) or is_muted(active_mutes(self.mutes, wall))

    def is_expected(self, channel: Channel, view: IncidentReport, wall: float | None) -> bool:
        """Return whether a maintenance window or a mute has kept the incident from the channel."""
        return self._is_unreported(channel, view) and is_silenced(self._due(channel, view, wall))

    def explain_nothing_due(self, channel: Channel, view: IncidentReport) -> None:
        """Blame the channel's filters if nothing is due about an incident that the channel does not know."""
        keeps_reason = view.severity is not view.worst and channel.name in self._silences.get(view.id, ())
        if self._is_unreported(channel, view) and not keeps_reason:
            self._explain(channel, view, holds_text.filtered(channel.name))

    def explain_repeat(self, channel: Channel, view: IncidentReport) -> None:
        if self._is_unreported(channel, view):
            self._explain(channel, view, holds_text.known_repeat(channel.name))

    def explain_no_channel(self, changed: Iterable[IncidentReport]) -> None:
        self._explanations |= {view.id: (holds_text.NO_CHANNEL,) for view in changed if view.state == "open"}

    def pop_explanations(self) -> dict[int, tuple[str, ...]]:
        """Return why channels were not notified, for each incident whose reasons changed since the last call."""
        explanations, self._explanations = self._explanations, {}
        return explanations

    def prune(self, incidents: Container[int]) -> None:
        self._silences = {key: each for key, each in self._silences.items() if key in incidents}

    def _is_unreported(self, channel: Channel, view: IncidentReport) -> bool:
        return view.state == "open" and not self._sent.is_open(channel.name, view.id)

    def _explain(self, channel: Channel, view: IncidentReport, reason: str) -> None:
        reasons = self._silences.setdefault(view.id, {})
        if reasons.get(channel.name) != reason:
            reasons[channel.name] = reason
            self._explanations[view.id] = tuple(filter(None, reasons.values()))
