"""The incidents that the stages work on, and what the stages have noted about them for each channel."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from vagus_controller.core.assessment.problem import Assessment
from vagus_controller.core.detect.subject import parse_key_name
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.holds_text import HoldReason


@dataclass
class PendingNews:
    """What one channel has not been sent about one incident. It is not saved, and ends with the incident."""

    # When the incident became worse than in its last notification, and when each fault changed.
    worse_since: float | None = None
    differs_since: dict[str, float] = field(default_factory=dict)
    # The state that the daily bound holds back, and since when.
    over_budget: tuple[frozenset[str], float] | None = None
    # Whether a notification has been due, and waits for a shared message.
    awaits_wave: bool = False
    # Whether the incident is ending, and another one has taken over its notifications.
    is_handed_over: bool = False
    # The mute or maintenance window that covered the incident when it last had a fault.
    silence: HoldReason | None = None
    # Why the channel was not notified, or "" if nothing held it back.
    explanation: str | None = None


class CurrentIncidents:
    def __init__(self) -> None:
        # The open incidents, and the ended incidents whose "over" notification has not been sent yet.
        self.by_id: dict[int, IncidentReport] = {}
        # Maps each ongoing fault to the ID of the open incident that contains the fault.
        self.active_faults: dict[str, int] = {}
        self.assessment = Assessment()
        # What each channel has yet to be told, by incident ID and then by the channel's name.
        self.pending: dict[int, dict[str, PendingNews]] = defaultdict(lambda: defaultdict(PendingNews))

    def is_in_doubt(self, fault: str) -> bool:
        """Return whether a fault that has ended may be back, so that its recovery must not be reported now."""
        return fault not in self.active_faults and self.assessment.doubts(parse_key_name(fault))

    def update(self, changed: Sequence[IncidentReport]) -> dict[int, int | None]:
        """Store the changed incidents. Forget the merged ones, and return the ID that each has ended up in."""
        merged = {view.id: view.merged_into for view in changed if view.state == "merged"}
        self.by_id |= {view.id: view for view in changed}
        targets = {}
        for incident_id, into in merged.items():
            while into in merged:
                into = merged[into]
            targets[incident_id] = into
            del self.by_id[incident_id]
        if changed:
            self.active_faults = {key: view.id for view in self.open() for key in view.faults}
        return targets

    def open(self) -> list[IncidentReport]:
        return [view for view in self.by_id.values() if view.state == "open"]

    def ended(self) -> list[IncidentReport]:
        return [view for view in self.by_id.values() if view.state != "open"]

    def prune(self, awaits_end: Callable[[int], bool]) -> None:
        for view in self.ended():
            if not awaits_end(view.id):
                del self.by_id[view.id]
        for incident in self.pending.keys() - self.by_id.keys():
            del self.pending[incident]

    def snapshot(self) -> list[IncidentReport]:
        # Drop `as_of`, because a monotonic time means nothing after a reboot.
        return [
            replace(view, faults={}, timeline=(), notes=(), lost=(), relapses={}, as_of=None) for view in self.ended()
        ]
