"""Exports chart data as CSV: one row per time slot, with mean, lowest and highest columns for each metric."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from vagus_controller.models.chart_views import Band, LinkBands, NodeHistory, PairHistory

Series = tuple[str, Sequence[float | None]]


def of_node(history: NodeHistory) -> str:
    series = [each for column in history.columns for each in _band(f"{column.metric} {column.of}", column)]
    return _table(history.at, [*series, *_links("", history.links)])


def of_pair(history: PairHistory) -> str:
    series: list[Series] = []
    for end in history.ends:
        series += _links(end.node, end.paths)
        ways = (("direct", end.ways.direct), ("relayed", end.ways.relayed), ("backup", end.ways.backup))
        series += [(f"{way} {end.node}", values) for way, values in ways]
    return _table(history.at, series)


def _links(node: str, links: Sequence[LinkBands]) -> Iterator[Series]:
    for link in links:
        for metric, band in (("rtt", link.rtt_s), ("jitter", link.jitter_s), ("loss", link.loss)):
            if band is not None:
                yield from _band(f"{metric} {node} {link.peer} {link.path}", band)


def _band(name: str, band: Band) -> Iterator[Series]:
    """Yield the mean, low and high columns of a metric. Extra spaces from empty parts of `name` are removed."""
    short = " ".join(name.split())
    yield short, band.mean
    yield f"{short} low", band.low
    yield f"{short} high", band.high


def _table(at: Sequence[int], series: Sequence[Series]) -> str:
    text = io.StringIO()
    writer = csv.writer(text)
    writer.writerow(["time", *(name for name, _ in series)])
    for slot, begins in enumerate(at):
        # Separate date and time with a space, because spreadsheets do not parse the "T" of ISO 8601.
        when = datetime.fromtimestamp(begins, UTC).strftime("%Y-%m-%d %H:%M:%S")
        writer.writerow([when, *(values[slot] for _, values in series)])
    return text.getvalue()
