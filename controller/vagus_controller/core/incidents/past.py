"""Keeps the incidents that have no active problem any more, in case their cause returns.

Most of them have ended. A recurring incident is *dormant* instead: it stays open until its cause has stayed away for
much longer than usual. Unlike a live incident, it cannot be taken for the cause of another problem.
"""

from __future__ import annotations

from typing import Final

from vagus_controller.core.incidents import spikes
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.occurrences import REMEMBER_S

# For this many seconds, a harmless load spike reopens an ended incident with the same cause.
_RECENT_S: Final = 3600.0
_MAX_ENDED: Final = 200


class PastIncidents:
    def __init__(self) -> None:
        # The incident that was added first comes first.
        self.by_id: dict[int, Incident] = {}

    def add(self, incident: Incident) -> None:
        self.by_id[incident.record.id] = incident

    def dormant(self) -> list[Incident]:
        return [incident for incident in self.by_id.values() if incident.is_open]

    def predecessor(self, incident: Incident) -> Incident | None:
        """Return the earlier incident about the same fault, or None."""
        same = [past for past in reversed(self.by_id.values()) if _continues(incident, past)]
        return max(same, key=lambda past: past.is_open, default=None)

    def prune(self, now: float) -> None:
        ended = [past for past in self.by_id.values() if not past.is_open]
        for index, past in enumerate(reversed(ended)):
            record = past.record
            keep_s = REMEMBER_S if record.series else _RECENT_S
            if index >= _MAX_ENDED or past.idle_s(now) > keep_s:
                del self.by_id[record.id]


def _continues(incident: Incident, past: Incident) -> bool:
    if past.record.state == "merged":
        return False
    if past.record.spike_causes and not past.is_open:
        causes = {cause for trouble in incident.active_troubles() for cause in spikes.causes(trouble.facts)}
        is_alike = incident.is_harmless and past.cause == incident.cause
        return is_alike and bool(causes) and causes.issubset(past.record.spike_causes)
    if not past.is_open and incident.cause.kind != "machine" and incident.fault != past.fault:
        return False
    return bool(past.record.series) and past.record.series == incident.record.series
