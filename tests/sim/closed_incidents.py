"""Checks that a closed incident stays as it is, and has one start, one end and one length."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import asdict

from vagus_controller.core.incidents.absences import is_absence
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import IncidentView
from vagus_protocol.durations import seconds

# The wall clock and the monotonic clock may differ by this many seconds over an incident.
_DRIFT_S = 1.0


class ClosedIncidents:
    """Each method yields what is wrong."""

    def __init__(self) -> None:
        self.latest: dict[int, IncidentView] = {}

    def on_incident(self, view: IncidentView) -> Iterator[str]:
        before, self.latest[view.id] = self.latest.get(view.id, view), view
        if before.state != "open" and view.reopened == before.reopened:
            old, new = asdict(before), asdict(view)
            for name in (name for name in old if name != "notes" and old[name] != new[name]):
                yield f"{name} of the closed incident {view.id} changed from {old[name]!r} to {new[name]!r}"
        if view.began_at != view.at or view.at > before.at + _DRIFT_S:
            yield f"incident {view.id} began at {before.at}, and then at {view.at} or {view.began_at}"
        if view.ended_at is not None and abs(view.ended_at - view.at - view.duration_s) > _DRIFT_S:
            yield f"incident {view.id} ended after {view.ended_at - view.at} s, but lasted {view.duration_s} s"

    def on_notification(self, sent: Notification) -> Iterator[str]:
        view = self.latest.get(sent.incident)
        if view is None or view.state == "open" or sent.what != "over" or view.recurring or sent.other_incidents:
            return
        if not is_absence(view) and f" after {seconds(view.duration_s)}" not in sent.title:
            yield f"incident {view.id} lasted {seconds(view.duration_s)}, but its notification is '{sent.title}'"
