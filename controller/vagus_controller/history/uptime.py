"""Records the spans in which each subject was up or down, and reads its uptime from them. Other time is unseen.

Only a subject's latest span is open and can still change. Once a span has ended, it is added to the sums of its slots,
from which nothing is ever subtracted. So is the past of a long open span. Every figure is those sums plus the rest of
the open span. The spans of the latest outages are also kept whole.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.clock import MIN_VALID_TIME
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import UptimeSlot
from vagus_controller.models.spans import UNSEEN, Span

UP: Final = "up"
DOWN: Final = "down"
HALF_HOUR_S: Final = 1800
DAY_S: Final = 86_400
# The number of slots that are kept for each length of slot. The public status page shows up to 90 days.
_KEPT: Final = {HALF_HOUR_S: 48, DAY_S: 90}
# Checks fail for up to this many seconds before vagus knows that its own line or DNS is the cause.
_DIAGNOSIS_S: Final = 480.0
# A change of the wall clock by up to this many seconds may only be a delay between reading the two clocks.
_JITTER_S: Final = 2.0
_SAME_TIME_S: Final = 0.001

# Maps the start of a slot to the seconds up and the seconds down.
_Slots = dict[int, tuple[float, float]]
_NONE: Final = (0.0, 0.0)
# The slots by subject, and then by their length.
UptimeTotals = dict[str, dict[int, _Slots]]


class UptimeSummary(NamedTuple):
    """`share` is the part of `seen_s` that was up. `unseen_s` is the length of the gaps since the first observation."""

    share: float
    seen_s: float
    unseen_s: float


@dataclass(slots=True)
class _OpenSpan:
    """The state has been seen up to `until`, and the time up to `summed` is in the slots."""

    state: str
    start: float
    until: float
    summed: float
    reason: str = ""

    def ended(self, subject: str) -> Span:
        return Span(subject=subject, state=self.state, start=self.start, end=self.until, reason=self.reason)


class Uptime:
    """`kept` has the number of slots of each length, and `max_spans` the number of whole spans for each subject."""

    def __init__(self, kept: Mapping[int, int] = _KEPT, max_spans: int = 100) -> None:
        self._kept, self._max_spans = kept, max_spans
        self._open: dict[str, _OpenSpan] = {}
        self._ended: dict[str, deque[Span]] = {}
        self._totals: UptimeTotals = {}
        # The slots that have changed since the last `dump`.
        self._recent: UptimeTotals = {}
        self._offset_s = self._latest_at = self._dumped_at = 0.0
        # The times from earlier runs, which a correction of this run's clock must not move.
        self._restored_times: set[float | None] = set()
        # The subjects that were down when they were last seen.
        self.down: set[str] = set()
        # Whether the last `dump` has time that no longer counts. `recent` cannot express that.
        self.needs_dump = False

    def offset_s(self, now: float, wall: float) -> float:
        """Return the Unix time minus the monotonic time. The value is steady, so that spans meet exactly."""
        if abs(wall - now - self._offset_s) > _JITTER_S:
            self._offset_s = wall - now
        return self._offset_s

    def record(self, key: str, start: float, end: float, *, is_up: bool, reason: str = "") -> None:
        """Record the state between two Unix times. If that continues the open span, the span keeps its reason."""
        if start < MIN_VALID_TIME:
            return
        span, state = self._open.get(key), UP if is_up else DOWN
        has_gap = span is not None and abs(start - span.until) > _SAME_TIME_S
        if span is None or span.state != state or has_gap:
            if span is not None:
                self._sum(key, span)
                start = start if has_gap else span.until
                if span.state == DOWN or span.reason:
                    self._keep(span.ended(key))
                if has_gap and key in self.down:
                    self._keep(Span(subject=key, state=UNSEEN, start=span.until, end=start))
            span = self._open[key] = _OpenSpan(state, start, start, start, reason)
            (self.down.discard if is_up else self.down.add)(key)
        span.until = self._latest_at = end
        if end // HALF_HOUR_S != span.summed // HALF_HOUR_S and (is_up or end - span.start > _DIAGNOSIS_S):
            self._sum(key, span)

    def extend(self, key: str, start: float, end: float) -> None:
        """Let the open span last until `end`, if it was seen until `start`."""
        if (span := self._open.get(key)) is not None and abs(start - span.until) <= _SAME_TIME_S:
            span.until = end

    def withdraw(self, key: str, seen_until: float) -> None:
        """Count an open span that has only just gone down as unseen, because the failure was the observer's own."""
        span, ended = self._open.get(key), self._ended.get(key)
        if span is not None and span.state == DOWN and span.summed == span.start >= seen_until - _DIAGNOSIS_S:
            span.state = UNSEEN
            self.needs_dump |= span.start < self._dumped_at
            if not (ended and ended[-1].end == span.start):
                self.down.discard(key)

    def count(self, key: str, at: float, number: float) -> None:
        """Add events, which have no length, to the slots of the Unix time `at`."""
        for step_s in self._kept if at >= MIN_VALID_TIME else ():
            slot = int(at // step_s) * step_s
            self._set(key, step_s, slot, (sum(self._get(key, step_s, slot)) + number, 0.0))

    def _keep(self, span: Span) -> None:
        self._ended.setdefault(span.subject, deque(maxlen=self._max_spans)).append(span)

    def _sum(self, key: str, span: _OpenSpan) -> None:
        for step_s in self._kept:
            for slot, seconds in self._open_slots(key, step_s).items():
                self._set(key, step_s, slot, seconds)
        span.summed = span.until

    def _open_slots(self, key: str, step_s: int) -> _Slots:
        """Return the slots that the rest of the open span touches, with that rest added."""
        slots: _Slots = {}
        if (span := self._open.get(key)) is not None and span.state != UNSEEN:
            for slot in range(int(span.summed // step_s) * step_s, int(span.until) + 1, step_s):
                if (length_s := min(span.until, slot + step_s) - max(span.summed, slot)) > 0:
                    up_s, down_s = self._get(key, step_s, slot)
                    slots[slot] = (up_s + length_s, down_s) if span.state == UP else (up_s, down_s + length_s)
        return slots

    def _get(self, key: str, step_s: int, slot: int) -> tuple[float, float]:
        return self._totals.get(key, {}).get(step_s, {}).get(slot, _NONE)

    def _set(self, key: str, step_s: int, slot: int, seconds: tuple[float, float]) -> None:
        for totals in (self._totals, self._recent):
            slots = totals.setdefault(key, {}).setdefault(step_s, {})
            slots[slot] = seconds
            if len(slots) > self._kept.get(step_s, 0):
                # Drop the slot that was added first, which has the earliest time unless the clock was wrong.
                del slots[next(iter(slots))]

    def spans(self, key: str) -> list[Span]:
        """Return the spans of the latest outages, oldest first. One that is not over ends with an open, unseen span."""
        spans, span = list(self._ended.get(key, ())), self._open.get(key)
        if span is not None and (span.state == DOWN or span.reason):
            spans.append(span.ended(key))
        if span is not None and key in self.down:
            spans.append(Span(subject=key, state=UNSEEN, start=span.until))
        return spans

    def sums(self, key: str, step_s: int) -> _Slots:
        return self._totals.get(key, {}).get(step_s, {}) | self._open_slots(key, step_s)

    def slots(self, key: str, step_s: int, count: int, at: float) -> tuple[UptimeSlot, ...]:
        """Return the last `count` slots up to the Unix time `at`."""
        sums = self.sums(key, step_s)
        return tuple(_slot(start, *sums.get(start, _NONE)) for start in _starts(step_s, count, at))

    def seen_slots(self, keys: Iterable[str], step_s: int, count: int, at: float) -> tuple[UptimeSlot, ...]:
        """Return those of the last `count` slots in which any of `keys` was seen, with the keys' seconds added up."""
        all_sums = [self.sums(key, step_s) for key in keys]
        seen = ((start, [sums[start] for sums in all_sums if start in sums]) for start in _starts(step_s, count, at))
        return tuple(_slot(start, *map(sum, zip(*parts, strict=True))) for start, parts in seen if parts)

    def summary(self, keys: Iterable[str], step_s: int, count: int, at: float) -> UptimeSummary | None:
        """Return the joint uptime of `keys` in the last `count` slots, or None if none of them was seen."""
        all_up_s = all_seen_s = longest_s = unseen_s = 0.0
        starts = set(_starts(step_s, count, at))
        for key in keys:
            slots = {start: each for start, each in self.sums(key, step_s).items() if start in starts and each != _NONE}
            if not slots:
                continue
            up_s, down_s = map(sum, zip(*slots.values(), strict=True))
            seen_s, first = up_s + down_s, min(slots)
            all_up_s += up_s
            all_seen_s += seen_s
            longest_s = max(longest_s, seen_s)
            # The totals do not say when the observation began within its first slot, so count the gaps after that slot.
            unseen_s = max(unseen_s, at - (first + step_s) - (seen_s - sum(slots[first])))
        return UptimeSummary(all_up_s / all_seen_s, longest_s, unseen_s) if all_seen_s else None

    def forget(self, key: str) -> None:
        self.needs_dump |= key in self._totals or key in self._open
        for each in (self._totals, self._recent, self._open, self._ended):
            each.pop(key, None)
        self.down.discard(key)

    def shift_time(self, by_s: float, since: float) -> None:
        """Correct this run's spans from the Unix time `since` on, because the clock was wrong. Sums stay in place."""

        def moved(at: float) -> float:
            return at + by_s if at >= since and at not in self._restored_times else at

        self._offset_s += by_s
        for span in self._open.values():
            span.start, span.until, span.summed = moved(span.start), moved(span.until), moved(span.summed)
        for key, spans in self._ended.items():
            shifted = (replace(each, start=moved(each.start), end=each.end and moved(each.end)) for each in spans)
            self._ended[key] = deque(shifted, self._max_spans)

    @property
    def has_full_slot(self) -> bool:
        """Whether a slot has been completed since the last `dump`."""
        return any(len(slots) > 1 for steps in self._recent.values() for slots in steps.values())

    def dump(self) -> UptimeTotals:
        """Return all sums. Forget the subjects that have not been seen within the longest period."""
        oldest = self._latest_at - _KEPT[DAY_S] * DAY_S
        for key in {**self._totals, **self._open}:
            if max(self.sums(key, max(self._kept)), default=0) <= oldest:
                self.forget(key)
        self._recent, self._dumped_at, self.needs_dump = {}, self._latest_at, False
        return self._with_open_spans(self._totals)

    def recent(self) -> UptimeTotals:
        """Return the sums that have changed since the last `dump`."""
        return self._with_open_spans(self._recent)

    def _with_open_spans(self, totals: UptimeTotals) -> UptimeTotals:
        return {
            key: {step_s: totals.get(key, {}).get(step_s, {}) | self._open_slots(key, step_s) for step_s in self._kept}
            for key in {**totals, **self._open}
        }

    def outage_spans(self) -> list[list[Span]]:
        return [spans for key in {**self._ended, **self._open} if (spans := self.spans(key))]

    def restore(self, totals: UptimeTotals, recent: UptimeTotals, spans: Iterable[Span] = ()) -> None:
        """Of the `recent` slots, adopt those that cover more time than the `totals`, and are therefore newer."""
        self._totals = totals
        for key, steps in recent.items():
            for step_s, slots in steps.items():
                for slot, seconds in slots.items():
                    if sum(seconds) > sum(self._get(key, step_s, slot)):
                        self._set(key, step_s, slot, seconds)
        for span in spans:
            self._restored_times |= {span.start, span.end}
            if span.end is None:
                self._open[span.subject] = _OpenSpan(UNSEEN, span.start, span.start, span.start)
                self.down.add(span.subject)
            else:
                self._keep(span)


def _starts(step_s: int, count: int, at: float) -> range:
    last = int(at // step_s) * step_s
    return range(last - (count - 1) * step_s, last + 1, step_s)


def _slot(start: int, up_s: float, down_s: float) -> UptimeSlot:
    if down_s:
        severity = Severity.CRITICAL if down_s > up_s else Severity.WARNING
    else:
        severity = Severity.OK if up_s else Severity.UNKNOWN
    return UptimeSlot(at=start, up_s=round(up_s, 1), down_s=round(down_s, 1), severity=severity)
