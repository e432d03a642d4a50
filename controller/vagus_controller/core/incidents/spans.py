"""Records an incident's past as spans, and reads its occurrences and their phases from them.

The spans are in order and do not overlap. Between two of them, nothing was wrong. Only the last one can be ongoing, and
only that one ever changes.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from itertools import groupby, pairwise
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.detect.link.status import LOSSY
from vagus_controller.core.incidents.occurrences import BLIP_S, MAX_OCCURRENCES, SAME_OCCURRENCE_S
from vagus_controller.core.incidents.timeline_text import phase_label
from vagus_controller.models.records import OccurrenceView, PhaseView, rank, worst
from vagus_controller.models.spans import UNSEEN, Span

Spans = tuple[Span, ...]
# These states replace that of the cause: etcd has no quorum, a pair has no working path, or only consequences are left.
LOST, CUT_OFF, RECOVERING = "lost", "traffic-lost", "recovering"
MAX_SPANS: Final = 100
# Detectors pass through other states for a few seconds when a fault begins or ends. Those are not shown as phases.
_MIN_PHASE_S: Final = 5.0
# A problem that is gone this many seconds after a longer unseen time may have ended within that time.
_UNSEEN_S: Final = 30.0


def ongoing(spans: Spans) -> Span | None:
    return spans[-1] if spans and spans[-1].end is None else None


def ended(spans: Spans, at: float) -> Spans:
    """End the ongoing span. Leave it out if nothing is left of it, unless it is an event without a length."""
    if (last := ongoing(spans)) is None:
        return spans
    if spans[1:] and (at < last.start - 1 or at <= last.start == spans[-2].end):
        return spans[:-1]
    return (*spans[:-1], replace(last, end=max(at, last.start)))


def entered(spans: Spans, new: Span) -> Spans:
    """End the ongoing span and begin `new`, or only update the ongoing span if it has the same state."""
    if (last := ongoing(spans)) is not None and last.state == new.state:
        return (*spans[:-1], replace(new, start=last.start, severity=worst((last.severity, new.severity))))
    spans = ended(spans, new.start)
    return (*spans, replace(new, start=max(new.start, end_of(spans))))[-MAX_SPANS:]


def filled(spans: Spans, new: Span, end: float) -> Spans:
    """Add a span that lasted until `end`, unless something else is recorded for that time."""
    if any(each.start - 1 <= end and (each.end is None or new.start <= each.end + 1) for each in reversed(spans)):
        return spans
    return tuple(sorted((*spans, replace(new, end=end)), key=lambda each: each.start))[-MAX_SPANS:]


def shifted(spans: Spans, by_s: float, after: float = -math.inf) -> Spans:
    """Correct the times that were read from a wrong clock."""

    def shift(at: float) -> float:
        return at + by_s if at > after else at

    return tuple(replace(s, start=shift(s.start), end=None if s.end is None else shift(s.end)) for s in spans)


def end_of(spans: Spans, now: float = math.inf) -> float:
    """Return the end of the last span, or `now` if it is ongoing."""
    if not spans:
        return -math.inf
    return now if spans[-1].end is None else spans[-1].end


def has_pause(spans: Spans) -> bool:
    return any(later.start - end_of((earlier,)) >= _MIN_PHASE_S for earlier, later in pairwise(spans))


def is_mainly_loss(spans: Iterable[Span], now: float) -> bool:
    """Return whether packet loss has lasted at least `BLIP_S` seconds, and every outage was shorter than that."""
    lossy_s = outage_s = longest_s = 0.0
    for span in spans:
        lasted_s = end_of((span,), now) - span.start
        lossy_s += lasted_s if span.state in LOSSY else 0.0
        outage_s = outage_s + lasted_s if span.state in ("down", CUT_OFF) else 0.0
        longest_s = max(longest_s, outage_s)
    return longest_s < BLIP_S <= lossy_s


def is_end_unseen(spans: Spans) -> bool:
    end = end_of(tuple(each for each in spans if each.state != RECOVERING))
    gaps = ((each.start, end_of((each,))) for each in spans if each.state == UNSEEN)
    return any(end - until < _UNSEEN_S < until - since for since, until in gaps)


def occurrences(spans: Spans, kind: str, now: float) -> tuple[OccurrenceView, ...]:
    """Group the spans as `Occurrence.includes` does. `kind` is that of the incident's cause."""
    groups: list[Spans] = []
    for span in spans:
        if groups and (span.start - groups[-1][0].start < SAME_OCCURRENCE_S or span.start - end_of(groups[-1]) < 1):
            groups[-1] += (span,)
        else:
            groups.append((span,))
    return tuple(_occurrence(group, kind, now) for group in groups[-MAX_OCCURRENCES:])


def _occurrence(spans: Spans, kind: str, now: float) -> OccurrenceView:
    own = tuple(each for each in spans if each.state != RECOVERING) or spans
    peak = max(own, key=lambda each: (each.state == LOST, rank(each.severity), end_of((each,), now) - each.start))
    phases, shown = [], tuple(_phases(spans, now))
    for state, parts in groupby(shown if set(shown) & set(own) else (), key=lambda each: each.state):
        same = tuple(parts)
        lasted_s, severity = end_of(same, now) - same[0].start, worst(each.severity for each in same)
        label = phase_label(kind, state)
        phases.append(PhaseView(label=label, lasted_s=lasted_s, severity=severity, ongoing=same[-1].end is None))
    return OccurrenceView(
        at=spans[0].start,
        lasted_s=max(end_of(own, now) - spans[0].start, 0.0),
        severity=peak.severity,
        ongoing=spans[-1].end is None,
        title=peak.reason,
        did=spans[-1].did,
        acknowledged_by=next((each.acknowledged_by for each in reversed(spans) if each.acknowledged_by), ""),
        phases=tuple(phases) if phases[1:] else (),
    )


def _phases(spans: Spans, now: float) -> Iterator[Span]:
    """Yield the spans and the pauses between them, without those that are too short to matter."""
    end = spans[0].start
    for span in spans:
        if span.start - end >= _MIN_PHASE_S:
            yield Span(subject=span.subject, state="working", start=end, end=span.start)
        end = end_of((span,), now)
        if span.end is None or span.state == LOST or end - span.start >= _MIN_PHASE_S:
            yield span
