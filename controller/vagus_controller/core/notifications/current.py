"""The incidents that the stages work on."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from vagus_controller.core.assessment.problem import Assessment
from vagus_controller.core.incidents.report import IncidentReport


class CurrentIncidents:
    def __init__(self) -> None:
        # The open incidents, and the ended incidents whose "over" notification has not been sent yet.
        self.by_id: dict[int, IncidentReport] = {}
        # Maps each ongoing fault to the ID of the open incident that contains the fault.
        self.active_faults: dict[str, int] = {}
        self.assessment = Assessment()

    def is_in_doubt(self, fault: str) -> bool:
        """Return whether a fault that has ended may be back, so that its recovery must not be reported now."""
        kind, _, subject = fault.partition(":")
        return fault not in self.active_faults and self.assessment.doubts((kind, subject))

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

    def snapshot(self) -> list[IncidentReport]:
        # Drop `as_of`, because a monotonic time means nothing after a reboot.
        return [
            replace(view, faults={}, timeline=(), notes=(), lost=(), relapses={}, as_of=None) for view in self.ended()
        ]
