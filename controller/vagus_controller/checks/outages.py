"""Records each change of a check's state as an event, and reads its outages from its spans."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from vagus_controller.core.outbox import Outbox
from vagus_controller.history.uptime import DOWN
from vagus_controller.models.labels import node_label
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import CheckOutage, ServiceCheckView
from vagus_controller.models.spans import Span
from vagus_controller.models.views import EventEntry

KIND: Final = "check"
_DOWN: Final = (Severity.WARNING, Severity.CRITICAL)
# The seconds by which an event can lie outside the span that caused it.
_LAG_S: Final = 5.0


class CheckEvents:
    def __init__(self) -> None:
        # The last recorded state of each check, and the node that ran it, by the check's ID.
        self._last: dict[str, tuple[str, str]] = {}

    def record(self, views: Iterable[ServiceCheckView], down: Collection[str], outbox: Outbox) -> None:
        """An unseen check gets an event only if that ends an outage, because every reboot of a node causes that.

        A check that this run has not seen yet continues from its last span. Its key is in `down` if that was down.
        """
        before, self._last = self._last, {}
        for view in views:
            state, node = before.get(view.id, ("", view.node))
            if state or view.state != "unseen":
                state = state or ("down" if uptime_key(view) in down else "up")
            self._last[view.id] = state and view.state, view.node
            events = (
                [(f"{view.name} now runs from {node_label(view.node)}", Severity.INFO)] if node != view.node else []
            )
            if view.state == "down" and state != "down":
                events.append((f"{view.name} is down: {view.reason}", view.severity))
            elif view.state != "down" and state == "down":
                text = "is up again" if view.state == "up" else f"is unseen: {view.reason}"
                events.append((f"{view.name} {text}", view.severity))
            for text, severity in events:
                outbox.event("controller", KIND, view.subject, text, severity)


def uptime_key(view: ServiceCheckView) -> str:
    """A stored check keeps its history when it moves to another node. Its ID cannot contain a slash."""
    return f"{view.node}/{view.name}" if view.in_file else view.id


def outages(spans: Sequence[Span], events: Sequence[EventEntry], down_at: float | None) -> tuple[CheckOutage, ...]:
    """Return one check's outages, newest first. `down_at` is the present Unix time if the check is down."""
    chains: list[list[Span]] = []
    for span in spans:
        if chains and chains[-1][-1].end == span.start:
            chains[-1].append(span)
        elif span.state == DOWN:
            chains.append([span])
    found = [*(_outage(chain, down_at) for chain in chains), *_only_in_events(events, spans)]
    return tuple(sorted(found, key=lambda each: -each.at))


def _outage(chain: Sequence[Span], down_at: float | None) -> CheckOutage:
    """The check was not seen up between these spans. The first one is down."""
    first, last, down = chain[0], chain[-1], [each for each in chain if each.state == DOWN]
    down_s = sum((each.end or each.start) - each.start for each in down)
    end = down_at if last.end is None else last.end if last.state == DOWN else None
    return CheckOutage(
        at=first.start,
        lasted_s=None if end is None else max(end - first.start, down_s),
        ongoing=last.end is None and down_at is not None,
        reason=first.reason,
        down_s=round(down_s, 1),
        unseen_s=round(max((down[-1].end or 0.0) - first.start - down_s, 0.0), 1),
    )


def _only_in_events(events: Sequence[EventEntry], spans: Sequence[Span]) -> Iterator[CheckOutage]:
    """Yield the outages that have no spans, such as those of earlier releases. `events` are newest first."""
    changes = [each for each in events if each.kind == KIND and each.severity is not Severity.INFO]
    failures = [(each.start, each.end) for each in spans if each.reason and each.end is not None]
    for start, end in zip(changes, (None, *changes), strict=False):
        if start.severity in _DOWN and not any(first - _LAG_S <= start.at <= last + _LAG_S for first, last in failures):
            lasted_s = max(end.at - start.at, 0.0) if end is not None and end.severity is Severity.OK else None
            yield CheckOutage(at=start.at, lasted_s=lasted_s, ongoing=False, reason=start.text, down_s=lasted_s or 0.0)
