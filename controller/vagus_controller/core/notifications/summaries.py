"""Schedules a summary of the open incidents for a channel that may have lost a notification."""

from __future__ import annotations

import math
from collections.abc import Iterable

from vagus_controller.config import Channel
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.core.notifications.holds import Holds
from vagus_controller.core.notifications.silences import Silences


class Summaries:
    def __init__(self, incidents: CurrentIncidents, holds: Holds, silences: Silences) -> None:
        self._incidents = incidents
        self._holds = holds
        self._silences = silences
        # True after a restore from a backup, until the summaries are done. The operator has watched the restore, and
        # needs no notification that all is well.
        self.skip_empty = False
        # Maps a channel to the time at which a summary of all open incidents must be sent to the channel.
        self.due_at: dict[str, float] = {}

    def pop_due(self, channels: Iterable[Channel], now: float, wall: float | None) -> list[Channel]:
        """Return the channels that get their summary now."""
        due = []
        for channel in channels:
            if now < self.due_at.get(channel.name, math.inf) or self._holds.active_quiet_hours(channel.name, wall):
                continue
            incidents = self._incidents.open()
            has_no_contact = any(view.cause.kind == "controller" and not view.is_dormant for view in incidents)
            if self._silences.cover("", wall) or has_no_contact:
                break
            del self.due_at[channel.name]
            if channel.recovery and (incidents or not self.skip_empty):
                due.append(channel)
            self.skip_empty &= bool(self.due_at)
        return due
