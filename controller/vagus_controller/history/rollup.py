"""Summarises metric samples per minute and per hour.

A record holds a node's metrics for one period. A chunk holds several records of one node, and is stored as one database
row. There are three levels of resolution:

  - `RAW`: a record is one sample, taken every 10 seconds. A chunk covers one minute.
  - `MINUTE`: a record summarises one minute. A chunk covers ten minutes.
  - `HOUR`: a record summarises one hour. A chunk covers six hours.

A rollup computes a coarser level from the stored rows of the next finer level. A restart therefore loses no summaries,
and a rollup can safely run twice.

Rollups and charts both use `aggregate`, which accepts chunks in any order. The chunks may also overlap in time. This
happens when the wall clock is set back. Two records for the same moment are then merged into one point.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from vagus_protocol.schemas import prepared

Figure = int | None


class Level(NamedTuple):
    """A resolution of the history. One record covers `record_s` seconds, and one database row covers `row_s`."""

    name: str
    record_s: int
    row_s: int


RAW: Final = Level("raw", 10, 60)
MINUTE: Final = Level("minute", 60, 600)
HOUR: Final = Level("hour", 3600, 21600)
LEVELS: Final = (RAW, MINUTE, HOUR)


class MetricSample(NamedTuple):
    """A node's metrics at one wall-clock time. Samples with the same keys share one `keys` tuple."""

    at: int
    keys: tuple[str, ...]
    values: array[int]


class Chunk(msgspec.Struct, array_like=True, gc=False):
    """Several records of one node, stored as one list of values per metric.

    `start` is the Unix time at which the chunk begins. `offsets` holds the time of each record, in seconds after
    `start`. `counts` holds the number of samples in each record, and is empty if every record is a single sample.

    `mean` holds each record's mean value. `below` holds the mean minus the minimum, and `above` holds the maximum minus
    the mean. A metric is left out of `below` or `above` if all of these differences are zero.
    """

    start: int
    offsets: list[int]
    counts: list[int]
    mean: dict[str, list[Figure]]
    below: dict[str, list[Figure]] = {}
    above: dict[str, list[Figure]] = {}


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(prepared(Chunk))


def encode(chunk: Chunk) -> bytes:
    return _encoder.encode(chunk)


def decode(data: bytes) -> Chunk:
    """Decode a stored chunk. Raise `msgspec.MsgspecError` if it is invalid."""
    return _decoder.decode(data)


class Sampler:
    """Creates samples. To save memory, a node's samples share one tuple of keys until the keys change."""

    def __init__(self) -> None:
        self._keys: dict[str, tuple[str, ...]] = {}

    def create_sample(self, node: str, at: int, figures: dict[str, int]) -> MetricSample:
        keys = self._keys.get(node, ())
        if figures.keys() == set(keys):
            values = array("i", map(figures.__getitem__, keys))
        else:
            keys = self._keys[node] = tuple(figures)
            values = array("i", figures.values())
        return MetricSample(at, keys, values)


def build_chunk(samples: Sequence[MetricSample]) -> Chunk:
    """Build a chunk from one or more samples of the same node."""
    start = samples[0].at
    if all(sample.keys is samples[0].keys for sample in samples):
        rows = zip(*(sample.values for sample in samples), strict=True)
        mean: dict[str, list[Figure]] = {key: list(row) for key, row in zip(samples[0].keys, rows, strict=True)}
    else:
        mean = {}
        for index, sample in enumerate(samples):
            for key, value in zip(sample.keys, sample.values, strict=True):
                column = mean.get(key)
                if column is None:
                    column = mean[key] = [None] * len(samples)
                column[index] = value
    return Chunk(start, [sample.at - start for sample in samples], [], mean)


class Cells:
    """The minimum, maximum, sum and count of one metric in each slot of a chart. An empty slot has NaN as its extremes.

    A day of a node with 49 peers has 400,000 slots. Arrays need a quarter of the memory that lists would.
    """

    __slots__ = ("counts", "high", "low", "totals")

    def __init__(self, slots: int) -> None:
        self.low = array("d", [math.nan]) * slots
        self.high = array("d", [math.nan]) * slots
        self.totals = array("d", [0]) * slots
        self.counts = array("d", [0]) * slots

    def add(self, slot: int, low: int, mean: int, high: int, count: int) -> None:
        # Every comparison with NaN is false.
        if not self.low[slot] <= low:
            self.low[slot] = low
        if not self.high[slot] >= high:
            self.high[slot] = high
        self.totals[slot] += mean * count
        self.counts[slot] += count

    def add_samples(self, slot: int, column: Sequence[Figure]) -> None:
        """Add single samples that all belong to one slot. This is several times faster than calling `add` for each."""
        if samples := [figure for figure in column if figure is not None]:
            self.add(slot, min(samples), 0, max(samples), len(samples))
            self.totals[slot] += sum(samples)

    def means(self) -> array[float]:
        slots = zip(self.totals, self.counts, strict=True)
        return array("d", [total / count if count else math.nan for total, count in slots])


def aggregate(
    chunks: Iterable[Chunk], start: int, end: int, step: int, accepts: Callable[[str], bool] | None = None
) -> tuple[dict[str, Cells], list[int]]:
    """Sort the records from `start` up to `end` into time slots of `step` seconds, and summarise each slot.

    Return two values: the `Cells` for each metric key, and the number of samples in each slot.
    """
    slots = max(-(-(end - start) // step), 0)
    samples = [0] * slots
    cells_by_key: dict[str, Cells] = {}
    rejected: set[str] = set()
    for chunk in chunks:
        counts = chunk.counts or [1] * len(chunk.offsets)
        places = []
        for index, offset in enumerate(chunk.offsets):
            at = chunk.start + offset
            if start <= at < end:
                slot = (at - start) // step
                places.append((index, slot, counts[index]))
                samples[slot] += counts[index]
        if not places:
            continue
        is_raw = not (chunk.counts or chunk.below or chunk.above)
        fills_one_slot = is_raw and sum(place[1] == places[0][1] for place in places) == len(chunk.offsets)
        for key, column in chunk.mean.items():
            cells = cells_by_key.get(key)
            if cells is None:
                if key in rejected:
                    continue
                if accepts is not None and not accepts(key):
                    rejected.add(key)
                    continue
                cells = cells_by_key[key] = Cells(slots)
            if fills_one_slot:
                cells.add_samples(places[0][1], column)
                continue
            below, above = chunk.below.get(key), chunk.above.get(key)
            for index, slot, count in places:
                mean = column[index]
                if mean is None:
                    continue
                low, high = mean, mean
                if below is not None:
                    low -= below[index] or 0
                if above is not None:
                    high += above[index] or 0
                cells.add(slot, low, mean, high, count)
    return cells_by_key, samples


def roll_up(chunks: Iterable[Chunk], start: int, level: Level) -> Chunk | None:
    """Aggregate finer chunks into one row of `level` that begins at `start`. Return None if there is no data."""
    cells_by_key, samples = aggregate(chunks, start, start + level.row_s, level.record_s)
    used_slots = [slot for slot, count in enumerate(samples) if count]
    if not used_slots:
        return None
    rolled = Chunk(
        start, [slot * level.record_s for slot in used_slots], [samples[slot] for slot in used_slots], {}, {}, {}
    )
    for key, cells in cells_by_key.items():
        column, lows, highs = (
            [None if math.isnan(values[slot]) else round(values[slot]) for slot in used_slots]
            for values in (cells.means(), cells.low, cells.high)
        )
        rolled.mean[key] = column
        below = [None if mean is None or low is None else mean - low for mean, low in zip(column, lows, strict=True)]
        above = [
            None if mean is None or high is None else high - mean for mean, high in zip(column, highs, strict=True)
        ]
        if any(below):
            rolled.below[key] = below
        if any(above):
            rolled.above[key] = above
    return rolled
