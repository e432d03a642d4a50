"""Checks that ended spans and closed incidents stay as they are, and that an incident has one start, end and length."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from msgspec.structs import asdict

from vagus_controller.core.incidents.absences import is_absence
from vagus_controller.core.incidents.spans import MAX_SPANS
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
        yield from _changed_spans(before, view)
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


def _changed_spans(before: IncidentView, view: IncidentView) -> Iterator[str]:
    """An ended span stays, even if its incident is reopened. Only the oldest ones make room for new ones."""
    spans = view.spans
    if not spans:
        yield f"incident {view.id} has no span"
        return
    is_full = len(spans) == MAX_SPANS
    for span in before.spans:
        if span.end is not None and span not in spans and not (is_full and span.start <= spans[0].start):
            yield f"an ended span of incident {view.id} has changed: {span} is not in {spans}"
    if any(a.end is None or not a.start <= a.end <= b.start for a, b in pairwise(spans)):
        yield f"the spans of incident {view.id} overlap: {spans}"
    if (not is_full and abs(view.at - spans[0].start) > _DRIFT_S) or view.ended_at not in (None, spans[-1].end):
        yield f"incident {view.id} lasted from {view.at} to {view.ended_at}, but its spans are {spans}"
