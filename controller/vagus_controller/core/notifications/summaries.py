"""Schedules a summary of the open incidents for a channel that may have lost a notification."""

from __future__ import annotations

import math
from collections.abc import Iterable

from vagus_controller.config import Channel
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.core.notifications.holds import Holds


class Summaries:
    def __init__(self, incidents: CurrentIncidents, holds: Holds) -> None:
        self._incidents = incidents
        self._holds = holds
        # True after a restore from a backup, until the summaries are done. The operator has watched the restore, and
        # needs no notification that all is well.
        self.skip_empty = False
        # Maps a channel to the time at which a summary of all open incidents must be sent to the channel.
        self._due_at: dict[str, float] = {}

    def schedule(self, channel: str, at: float) -> None:
        self._due_at[channel] = at

    def reset(self, channels: Iterable[str], at: float) -> None:
        self._due_at = dict.fromkeys(channels, at)

    def is_scheduled(self, channel: str) -> bool:
        return channel in self._due_at

    def pop_due(self, channels: Iterable[Channel], now: float, wall: float | None) -> list[Channel]:
        """Return the channels that get their summary now."""
        due = []
        for channel in channels:
            if now < self._due_at.get(channel.name, math.inf) or self._holds.active_quiet_hours(channel.name, wall):
                continue
            incidents = self._incidents.open()
            has_no_contact = any(view.cause.kind == "controller" and not view.is_dormant for view in incidents)
            if self._holds.is_fleet_silenced(wall) or has_no_contact:
                break
            del self._due_at[channel.name]
            if channel.recovery and (incidents or not self.skip_empty):
                due.append(channel)
            self.skip_empty &= bool(self._due_at)
        return due
