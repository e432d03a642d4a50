"""Records each change of a check's state as an event, and reads its outages back from those events."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.core.outbox import Outbox
from vagus_controller.models.labels import node_label
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import CheckOutage, ServiceCheckView
from vagus_controller.models.views import EventEntry

KIND: Final = "check"
_DOWN: Final = (Severity.WARNING, Severity.CRITICAL)


class CheckEvents:
    def __init__(self) -> None:
        # The last recorded state of each check, and the node that ran it, by the check's ID.
        self._last: dict[str, tuple[str, str]] = {}

    def record(self, views: Iterable[ServiceCheckView], outbox: Outbox) -> None:
        """An unseen check gets an event only if that ends an outage, because every reboot of a node causes that."""
        before, self._last = self._last, {}
        for view in views:
            state, node = before.get(view.id, ("up", view.node))
            self._last[view.id] = view.state, view.node
            events = [(f"{view.name} now runs from {node_label(view.node)}", Severity.INFO)] * (node != view.node)
            if view.state == "down" and state != "down":
                events.append((f"{view.name} is down: {view.reason}", view.severity))
            elif view.state != "down" and state == "down":
                text = "is up again" if view.state == "up" else f"is unseen: {view.reason}"
                events.append((f"{view.name} {text}", view.severity))
            for text, severity in events:
                outbox.event("controller", KIND, view.subject, text, severity)


def outages(events: Sequence[EventEntry], at: float, *, is_down: bool) -> tuple[CheckOutage, ...]:
    """`events` are one check's, newest first, and `at` is the present Unix time."""
    changes = [each for each in events if each.kind == KIND and each.severity is not Severity.INFO]
    found = []
    for start, end in zip(changes, (None, *changes), strict=False):
        if start.severity in _DOWN:
            ongoing = end is None and is_down
            ended_at = at if ongoing else end.at if end is not None and end.severity is Severity.OK else None
            lasted_s = None if ended_at is None else max(ended_at - start.at, 0.0)
            found.append(CheckOutage(at=start.at, lasted_s=lasted_s, ongoing=ongoing, reason=start.text))
    return tuple(found)
