"""Adds up what a node's workloads have used in each minute and hour, and reads those sums back.

A row covers the same time as a row of the other charts at its resolution. It holds sums and not means, so a measurement
can be added at any time, in any order. Each second counts once, however often it arrives. A row keeps only its largest
workloads, and the machine's total has the others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from vagus_controller.history.rollup import HOUR, MINUTE, Level
from vagus_controller.models.usage import UsageHistory, UsageSeries
from vagus_controller.views.usage import REST, TOTAL, Rates, Stretch
from vagus_protocol.messages import MAX_USAGE_ROWS
from vagus_protocol.workloads import kind_and_name, largest

# The units of the sums: milliseconds of CPU time, MiB times seconds, and KiB written to all disks and to the SD card.
_UNITS: Final = (1e-3, 1 << 20, 1 << 10, 1 << 10)
# A chart has this many workloads, and the rest. The first have used the most, and the others had the highest peaks.
_STEADY, _CHARTED = 4, 7
# Agents measure within this many seconds of a full minute. Such a measurement must not spill into the next minute.
_SNAP_S: Final = 5


class UsageChunk(msgspec.Struct, array_like=True, gc=False):
    """`seconds` is the measured time of each slot. For a minute, `masks` has a bit for each of those seconds.

    `sums` has four columns for each workload. A column is empty if that figure is unknown.
    """

    start: int
    step_s: int
    seconds: list[int]
    masks: list[int]
    sums: dict[str, tuple[list[int], list[int], list[int], list[int]]]

    def __post_init__(self) -> None:
        lengths = {len(column) for columns in self.sums.values() for column in columns}
        if not lengths <= {0, len(self.seconds)} or len(self.masks) != len(self.seconds) or self.step_s <= 0:
            raise ValueError("the columns have different lengths")

    def add(self, slot: int, rates: Rates, seconds: int) -> None:
        """Negative `seconds` take a measurement out again."""
        self.seconds[slot] = max(self.seconds[slot] + seconds, 0)
        for name, figures in rates.items():
            columns = self.sums.get(name) or self.sums.setdefault(name, ([], [], [], []))
            for column, figure, unit in zip(columns, figures, _UNITS, strict=True):
                if figure is not None:
                    column.extend(() if column else [0] * len(self.seconds))
                    column[slot] = max(column[slot] + round(figure * seconds / unit), 0)

    def trim(self) -> None:
        if len(self.sums) > MAX_USAGE_ROWS + 1:
            totals = {name: tuple(map(sum, columns)) for name, columns in self.sums.items() if name != TOTAL}
            kept = {TOTAL, *largest(totals, MAX_USAGE_ROWS)}
            self.sums = {name: columns for name, columns in self.sums.items() if name in kept}

    def slots(self, start: float, end: float) -> slice:
        """Return the slots that overlap a period."""
        first, last = (start - self.start) // self.step_s, -((self.start - end) // self.step_s)
        return slice(max(int(first), 0), max(int(last), 0))


class UsageChunks:
    """Some rows of one node, by their resolution and start."""

    def __init__(self, chunks: Iterable[UsageChunk] = ()) -> None:
        self.rows: dict[Level, dict[int, UsageChunk]] = {MINUTE: {}, HOUR: {}}
        for chunk in chunks:
            self.rows[MINUTE if chunk.step_s == MINUTE.record_s else HOUR][chunk.start] = chunk

    def add(self, stretch: Stretch) -> None:
        since, until = _snapped(max(stretch.since, 0)), _snapped(stretch.until)
        for at in range(since - since % MINUTE.record_s, until, MINUTE.record_s):
            minutes, slot = self._place(MINUTE, at)
            mask = ((1 << min(until - at, MINUTE.record_s)) - (1 << max(since - at, 0))) & ~minutes.masks[slot]
            if seconds := mask.bit_count():
                minutes.masks[slot] |= mask
                minutes.add(slot, stretch.rates, seconds)
                hours, slot = self._place(HOUR, at)
                hours.add(slot, stretch.rates, seconds)

    def take_out(self, since: int, until: int) -> Iterator[Stretch]:
        """Remove the minutes of a period, and yield them."""
        for at in range(since - since % MINUTE.record_s, until, MINUTE.record_s):
            minutes = self.rows[MINUTE].get(at - at % MINUTE.row_s)
            if minutes is not None and (stretch := mean([minutes], at, at + 1)).rates:
                for chunk, slot in (self._place(MINUTE, at), self._place(HOUR, at)):
                    chunk.add(slot, stretch.rates, -int(stretch.measured_s))
                    chunk.masks[slot] = 0
                yield stretch._replace(until=at + stretch.measured_s)

    def _place(self, level: Level, at: int) -> tuple[UsageChunk, int]:
        start, slots = at - at % level.row_s, level.row_s // level.record_s
        if start not in self.rows[level]:
            self.rows[level][start] = UsageChunk(start, level.record_s, [0] * slots, [0] * slots, {})
        return self.rows[level][start], (at - start) // level.record_s


def _snapped(at: float) -> int:
    minute = round(at / MINUTE.record_s) * MINUTE.record_s
    return minute if abs(at - minute) <= _SNAP_S else round(at)


def mean(chunks: Sequence[UsageChunk], start: float, end: float) -> Stretch:
    """Return the mean rates of the slots that overlap a period."""
    seconds, step_s = 0, chunks[0].step_s if chunks else 1
    sums: dict[str, list[int | None]] = defaultdict(lambda: [None] * len(_UNITS))
    for chunk in chunks:
        slots = chunk.slots(start, end)
        if measured_s := sum(chunk.seconds[slots]):
            seconds += measured_s
            for name, columns in chunk.sums.items():
                own = sums[name]
                for index, column in enumerate(columns):
                    if column:
                        own[index] = (own[index] or 0) + sum(column[slots])
    rates = {
        name: tuple(None if each is None else each * unit / seconds for each, unit in zip(own, _UNITS, strict=True))
        for name, own in sums.items()
        if any(own) or name == TOTAL
    }
    return Stretch(start // step_s * step_s, -(-end // step_s) * step_s, seconds, rates)


def history(node: str, chunks: Sequence[UsageChunk], start: int, end: int, step_s: int) -> UsageHistory:
    places = [
        [
            (slot, (at - start) // step_s)
            for slot, seconds in enumerate(chunk.seconds)
            if seconds and start <= (at := chunk.start + slot * chunk.step_s) < end
        ]
        for chunk in chunks
    ]
    used = [place for own in places for _, place in own]
    shown = range(min(used), max(used) + 1) if used else range(0)

    def spread(columns: Iterable[Sequence[int]]) -> list[int]:
        totals = [0] * shown.stop
        for column, own in zip(columns, places, strict=True):
            for slot, place in own if column else ():
                totals[place] += column[slot]
        return totals[shown.start :]

    def series(index: int) -> list[UsageSeries]:
        def sums(name: str) -> list[int]:
            return spread(chunk.sums[name][index] if name in chunk.sums else () for chunk in chunks)

        def means(values: list[int]) -> list[float | None]:
            pairs = zip(values, seconds, strict=True)
            return [float(f"{value * _UNITS[index] / each:.4g}") if each else None for value, each in pairs]

        if not (names := _charted(chunks, index, start, end)):
            return []
        named = {name: sums(name) for name in names}
        rest = [max(total - sum(others), 0) for total, *others in zip(sums(TOTAL), *named.values(), strict=True)]
        labels = [*map(kind_and_name, named), ("rest", REST)]
        return [
            UsageSeries(name=name, kind=kind, mean=means(values))
            for (kind, name), values in zip(labels, (*named.values(), rest), strict=True)
        ]

    seconds = spread(chunk.seconds for chunk in chunks)
    times = [start + place * step_s for place in shown]
    return UsageHistory(
        node=node, step_s=step_s, at=times, cpu=series(0), memory_bytes=series(1), written_bps=series(2)
    )


def _charted(chunks: Sequence[UsageChunk], index: int, start: int, end: int) -> list[str]:
    totals: dict[str, int] = defaultdict(int)
    peaks: dict[str, int] = defaultdict(int)
    for chunk in chunks:
        slots = chunk.slots(start, end)
        for name, columns in chunk.sums.items():
            if name != TOTAL and any(column := columns[index][slots]):
                totals[name] += sum(column)
                peaks[name] = max(peaks[name], *column)
    steady = sorted(totals, key=lambda name: (-totals[name], name))[:_STEADY]
    return list(dict.fromkeys([*steady, *sorted(peaks, key=lambda name: (-peaks[name], name))]))[:_CHARTED]
