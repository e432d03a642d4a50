"""Exports chart data as CSV: one row per time slot, with mean, lowest and highest columns for each metric."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from vagus_controller.models.chart_views import Band, LinkBands, NodeHistory, PairHistory

Series = tuple[str, Sequence[float | None]]


def node_csv(history: NodeHistory) -> str:
    series = [entry for column in history.columns for entry in _band_series(f"{column.metric} {column.of}", column)]
    return _to_csv(history.at, [*series, *_link_series("", history.links)])


def pair_csv(history: PairHistory) -> str:
    series: list[Series] = []
    for end in history.ends:
        series += _link_series(end.node, end.paths)
        ways = (("direct", end.ways.direct), ("relayed", end.ways.relayed), ("backup", end.ways.backup))
        series += [(f"{way} {end.node}", values) for way, values in ways]
    return _to_csv(history.at, series)


def _link_series(node: str, links: Sequence[LinkBands]) -> Iterator[Series]:
    for link in links:
        for metric, band in (("rtt", link.rtt_s), ("jitter", link.jitter_s), ("loss", link.loss)):
            if band is not None:
                yield from _band_series(f"{metric} {node} {link.peer} {link.path}", band)


def _band_series(name: str, band: Band) -> Iterator[Series]:
    """Yield the mean, low and high columns of a metric. Repeated spaces in `name` are collapsed."""
    label = " ".join(name.split())
    yield label, band.mean
    yield f"{label} low", band.low
    yield f"{label} high", band.high


def _to_csv(timestamps: Sequence[int], series: Sequence[Series]) -> str:
    buffer = io.StringIO()
    writer = csv.writer(buffer)
    writer.writerow(["time", *(name for name, _ in series)])
    for timestamp, *values in zip(timestamps, *(values for _, values in series), strict=True):
        # Separate date and time with a space, because spreadsheets do not parse the "T" of ISO 8601.
        formatted = datetime.fromtimestamp(timestamp, UTC).strftime("%Y-%m-%d %H:%M:%S")
        writer.writerow([formatted, *values])
    return buffer.getvalue()
