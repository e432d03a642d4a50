"""Decides which of the samples that a node sends after an outage fill a gap, and words what they show.

Every time is computed from an age and the controller's clock, so the node's clock does not matter. A late sample covers
about a minute, and stands for each of the charts' slots in it.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import Final, NamedTuple

from vagus_controller.history.rollup import MINUTE, RAW, Chunk, MetricSample, build_chunk
from vagus_controller.models.records import Severity
from vagus_protocol.durations import seconds
from vagus_protocol.messages import LateChange, LateSample
from vagus_protocol.phrases import printable
from vagus_protocol.workloads import WorkloadState, is_workload, label

# An agent keeps its samples for a day.
_MAX_AGE_S: Final = 26 * 3600
# A sample stands for at most this many seconds. A longer one comes from an agent that was frozen.
_MAX_SPAN_S: Final = 120.0
# One empty slot among the live samples is no outage.
_MISSED_SLOTS: Final = 2
# The words for the start and the end of each state, and its name in the rules for a unit and for a workload.
_STATES: Final[Mapping[str, tuple[str, str, str, str]]] = {
    WorkloadState.DEAD: ("failed", "is no longer failed", "failed-service", "failed-workload"),
    WorkloadState.RESTARTING: (
        "keeps restarting",
        "no longer keeps restarting",
        "restarting-service",
        "restarting-workload",
    ),
    WorkloadState.UNHEALTHY: ("fails its health check", "no longer fails its health check", "", "unhealthy-container"),
}


class MissedChange(NamedTuple):
    node: str
    at: float
    change: LateChange

    @property
    def severity(self) -> Severity:
        return Severity.WARNING if self.change.lasted_s is None else Severity.INFO

    @property
    def variant(self) -> str:
        return _STATES[self.change.state][3 if is_workload(self.change.name) else 2]

    @property
    def text(self) -> str:
        name, lasted_s, (began, ended, *_) = label(self.change.name), self.change.lasted_s, _STATES[self.change.state]
        news = began if lasted_s is None else f"{ended}, after about {seconds(lasted_s)}" if lasted_s else ended
        return printable(f"{name} {news} (reported later)")


def is_recent(age_s: float) -> bool:
    return age_s < _MAX_AGE_S


def slots(samples: Iterable[LateSample], ended_at: float, now: float) -> dict[int, LateSample]:
    """Return the sample for each slot of the raw resolution that has ended, by the slot's start."""
    found: dict[int, LateSample] = {}
    for sample in samples:
        until = ended_at - sample.age_s
        # Start a second early, so that rounding leaves no slot out between two batches.
        since = int(until - min(sample.span_s, _MAX_SPAN_S) - 1)
        if is_recent(now - until) and since > 0:
            starts = range(since - since % RAW.record_s, int(min(until, now - RAW.record_s)) + 1, RAW.record_s)
            found |= dict.fromkeys(starts, sample)
    return found


def taken(raw: Iterable[Chunk], minutes: Iterable[Chunk], waiting: Iterable[MetricSample]) -> set[int]:
    """Return the slots that have a sample. If its raw samples have expired, a minute counts as a whole."""
    times = [*(chunk.start + offset for chunk in raw for offset in chunk.offsets), *(each.at for each in waiting)]
    has_raw = Counter(at - at % MINUTE.record_s for at in times)
    for chunk in minutes:
        for offset, count in zip(chunk.offsets, chunk.counts, strict=False):
            if count > has_raw[start := chunk.start + offset]:
                times += range(start, start + MINUTE.record_s, RAW.record_s)
    return {at - at % RAW.record_s for at in times}


def chunks(filled: Mapping[int, LateSample]) -> list[Chunk]:
    samples = (
        MetricSample(at, tuple(filled[at].values), array("i", filled[at].values.values())) for at in sorted(filled)
    )
    return [build_chunk(list(group)) for _, group in groupby(samples, lambda sample: sample.at // RAW.row_s)]


def missed_changes(node: str, filled: Mapping[int, LateSample], ended_at: float) -> Iterator[MissedChange]:
    """Yield the changes in the samples that fill a gap. The controller has seen the others, live or late."""
    counts = Counter(sample.age_s for sample in filled.values())
    for sample in {each.age_s: each for _, each in sorted(filled.items())}.values():
        if counts[sample.age_s] >= _MISSED_SLOTS:
            known = (each for each in sample.changes if each.state in _STATES and is_recent(each.age_s))
            yield from (MissedChange(node, ended_at - each.age_s, each) for each in known)
