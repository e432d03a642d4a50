"""Keeps a sample a minute in memory, and sends those that a controller may have missed once one is listening again.

Reports are not acknowledged, and an outage is noticed only some time after it began. The agent therefore sends a little
too much, and the controller takes only what fills a gap. Samples are compressed in batches, which ride on reports.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from typing import Final

from msgspec.structs import replace

from vagus_protocol.chart_values import chart_values
from vagus_protocol.codec import encode
from vagus_protocol.compression import deflate
from vagus_protocol.messages import (
    MAX_LATE_CHANGES,
    MAX_SPAN_S,
    ControllerPresence,
    LateBatch,
    LateChange,
    LateSample,
    LateSamples,
    Report,
    Usage,
)
from vagus_protocol.workloads import WorkloadState

KEEP_S: Final = 86_400.0
# A sample is the mean of the reports of one minute, which are read no more often than the controller reads them.
_SAMPLE_S, _READING_S = 59.0, 9.0
# A batch ends after this many samples or figures, so that it fits into a report.
_BATCH_SAMPLES, _BATCH_FIGURES = 10, 4000
# The batches of a node with very many links cover less than a day.
_MAX_BYTES: Final = 2 << 20
# Seconds for which reports may have been lost before the agent noticed. A controller that has crashed may also have
# lost what it had not saved yet.
_UNNOTICED_S, _UNSAVED_S = 180.0, 720.0
# Seconds after the controller's return until late samples follow, which leaves that time to the live reports.
_SETTLE_S: Final = 15.0
# A line that fails every minute must not make the agent repeat its oldest batch for ever.
_MAX_ATTEMPTS: Final = 3
# Whatever a new agent finds broken within this many seconds of a boot has only just failed.
_BOOT_S: Final = 180.0


@dataclass(slots=True)
class _Batch:
    ended_at: float
    data: bytes
    is_due: bool
    # When the controller last had a chance to get these samples, live or late.
    offered_at: float
    attempts: int = 0


class Backfill:
    """Pass every report to `observe`, whether it can be sent or not. Then add the result of `next_batch` to it."""

    def __init__(self) -> None:
        self._batches: deque[_Batch] = deque()
        # The open batch. Until it ends, each `age_s` in it holds a monotonic time.
        self._samples: list[LateSample] = []
        self._usage: list[Usage] = []
        self._is_due = False
        # The open sample.
        self._began_at: float | None = None
        self._sums: dict[str, tuple[int, int]] = {}
        self._changes: list[LateChange] = []
        self._read_at = self._measured_at = self._next_at = self._lost_at = -inf
        # The state of each broken unit and workload, and its start. That is None if it began before the agent did.
        self._broken: dict[str, tuple[str, float | None]] = {}
        self._leader = self._contact = ""
        self._interval_s: float | None = None
        self._returned_at = self._started_at = inf

    def observe(self, report: Report, leader: ControllerPresence | None, connection: int, now: float) -> None:
        """`connection` changes with each session to a broker."""
        self._follow(leader, connection, now)
        self._add(report, now)
        is_settled = self._is_due and now - self._returned_at >= _SETTLE_S
        began_at = self._began_at = now if self._began_at is None else self._began_at
        if (now - began_at >= _SAMPLE_S or is_settled) and now > began_at:
            means = {key: round(total / count) for key, (total, count) in self._sums.items()}
            span_s, changes = min(round(now - began_at, 1), MAX_SPAN_S), tuple(self._changes[:MAX_LATE_CHANGES])
            self._samples.append(LateSample(age_s=now, span_s=span_s, values=means, changes=changes))
            self._began_at, self._sums, self._changes = now, {}, []
            figures = sum(len(each.values) for each in self._samples) + sum(3 * len(u.workloads) for u in self._usage)
            if is_settled or len(self._samples) >= _BATCH_SAMPLES or figures >= _BATCH_FIGURES:
                self._end_batch(now)

    def next_batch(self, now: float) -> LateBatch | None:
        if self._interval_s is None or now < self._next_at or now - self._returned_at < _SETTLE_S:
            return None
        # The newest first, because the owner looks at the last hour.
        if (batch := next((each for each in reversed(self._batches) if each.is_due), None)) is None:
            return None
        batch.is_due, batch.offered_at, batch.attempts = False, now, batch.attempts + 1
        self._next_at = now + self._interval_s - 1
        return LateBatch(age_s=round(now - batch.ended_at, 1), zlib=batch.data)

    def _follow(self, leader: ControllerPresence | None, connection: int, now: float) -> None:
        contact = f"{leader.session} {connection}" if leader is not None else ""
        if contact != self._contact:
            if self._contact:
                self._lost_at = now
                self._repeat(now - _UNNOTICED_S)
            if leader is not None and self._leader not in ("", leader.session):
                self._repeat(self._lost_at - _UNSAVED_S)
            self._contact, self._returned_at = contact, now if contact else inf
        self._is_due |= leader is None and bool(self._leader or self._samples)
        self._leader = leader.session if leader is not None else self._leader
        self._interval_s = leader.late_interval_s if leader is not None else None

    def _repeat(self, since: float) -> None:
        self._is_due = True
        for batch in self._batches:
            batch.is_due |= batch.offered_at >= since and batch.attempts < _MAX_ATTEMPTS

    def _add(self, report: Report, now: float) -> None:
        if now - self._read_at >= _READING_S or not self._sums:
            self._read_at = now
            for key, value in chart_values(report).items():
                total, count = self._sums.get(key, (0, 0))
                self._sums[key] = total + value, count + 1
        if (usage := report.usage) is not None and now - usage.age_s > self._measured_at + 1:
            self._measured_at = now - usage.age_s
            self._usage.append(replace(usage, age_s=self._measured_at, growth=None))
        self._started_at = min(self._started_at, now)
        has_booted = report.system is not None and report.system.uptime_s < _BOOT_S
        if not (report.units and report.units.error):
            is_news = has_booted or now - self._started_at > _SAMPLE_S
            self._changes += self._compare(dict(_broken(report)), now, now if is_news else None)

    def _compare(self, broken: dict[str, str], now: float, began_at: float | None) -> Iterator[LateChange]:
        before, self._broken = self._broken, {n: self._broken.get(n, (state, began_at)) for n, state in broken.items()}
        for name in sorted(before.keys() - broken.keys()):
            state, since = before[name]
            yield LateChange(
                age_s=now, name=name, state=state, lasted_s=0.0 if since is None else round(now - since, 1)
            )
        if began_at is not None:
            yield from (LateChange(age_s=now, name=name, state=broken[name]) for name in broken if name not in before)

    def _end_batch(self, now: float) -> None:
        samples = tuple(
            replace(
                sample,
                age_s=round(now - sample.age_s, 1),
                changes=tuple(replace(each, age_s=round(now - each.age_s, 1)) for each in sample.changes),
            )
            for sample in self._samples
        )
        usage = tuple(replace(each, age_s=max(round(now - each.age_s, 1), 0.0)) for each in self._usage)
        data = deflate(encode(LateSamples(samples=samples, usage=usage)))
        self._batches.append(_Batch(now, data, self._is_due, now))
        self._samples, self._usage, self._is_due = [], [], now - self._returned_at < _SETTLE_S
        kept_since = (now if self._contact else self._lost_at) - _UNSAVED_S
        self._batches = deque(each for each in self._batches if each.is_due or each.offered_at >= kept_since)
        while now - self._batches[0].ended_at > KEEP_S or sum(len(each.data) for each in self._batches) > _MAX_BYTES:
            self._batches.popleft()


def _broken(report: Report) -> Iterator[tuple[str, str]]:
    if (units := report.units) is not None:
        yield from ((name, WorkloadState.DEAD.value) for name in units.failed)
        yield from ((name, WorkloadState.RESTARTING.value) for name in units.restarting)
    faults = (WorkloadState.DEAD, WorkloadState.RESTARTING, WorkloadState.UNHEALTHY)
    broken = report.workloads.broken if report.workloads is not None else ()
    yield from ((each.name, each.state) for each in broken if each.state in faults)
