"""Turns stored metrics into the data series for the charts of the web page."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from math import isnan
from typing import Any, Final

from vagus_controller.history.figures import ROUTE_METRICS, response_key
from vagus_controller.history.rollup import Cells, Chunk, aggregate
from vagus_controller.models.chart_views import (
    Band,
    Column,
    EndHistory,
    LinkBands,
    NodeHistory,
    PairHistory,
    Shares,
    Ways,
)
from vagus_protocol.chart_values import LINK_METRICS
from vagus_protocol.metrics import METRICS

SPARK_S: Final = 120
SPARK_POINTS: Final = 30
_PER_PEER_METRICS: Final = frozenset((*LINK_METRICS, *ROUTE_METRICS))
_ORDER: Final = {name: number for number, name in enumerate(METRICS)}


class Series(Sequence[float | None]):
    """The `slots` of stored figures in the metric's unit, with None for NaN. Values are converted when they are read.

    As lists of floats, a day of a node with 49 peers would take 40 MB.
    """

    def __init__(self, figures: Sequence[float], slots: range, scale: int) -> None:
        self._figures, self._slots, self._scale = figures, slots, scale

    def __len__(self) -> int:
        return len(self._slots)

    def __iter__(self) -> Iterator[float | None]:
        figures = map(self._figures.__getitem__, self._slots)
        return (None if isnan(figure) else round(figure) / self._scale for figure in figures)

    def __getitem__(self, index: int | slice) -> Any:
        return list(self)[index]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]


def node_history(
    chunks: Iterable[Chunk],
    node: str,
    start: int,
    end: int,
    step_s: int,
    *,
    links: bool,
    peers: Collection[str] = (),
) -> NodeHistory:
    """Build the chart data for one node.

    If `links` is true, include the node's links. If `peers` is not empty, include only the links to those peers.
    """
    accepts = _filter_with_peers(peers) if links and peers else _is_known_metric if links else _is_machine_metric
    cells, samples = aggregate(chunks, start, end, step_s, accepts)
    first, last = _used_range(samples)
    columns = [
        Column(
            metric=metric,
            of=device,
            unit=METRICS[metric].unit.symbol,
            **_band_values(key, cells[key], first, last),
        )
        for key in sorted(cells, key=_sort_key)
        for metric, _, device in (key.partition(":"),)
        if metric not in _PER_PEER_METRICS
    ]
    return NodeHistory(
        node=node,
        step_s=step_s,
        at=_slot_times(start, step_s, first, last),
        columns=columns,
        links=_link_bands(cells, first, last),
    )


def check_history(chunks: Iterable[Chunk], check_id: str, start: int, end: int, step_s: int) -> NodeHistory:
    """Build the chart data for a check. Its only column is the response time."""
    key = response_key(check_id)
    cells = aggregate(chunks, start, end, step_s, key.__eq__)[0].get(key) or Cells(0)
    first, last = _used_range(cells.counts)
    column = Column(metric="response", of="", unit="s", **_band_values(key, cells, first, last))
    return NodeHistory(node="", step_s=step_s, at=_slot_times(start, step_s, first, last), columns=[column], links=[])


def pair_history(ends: Sequence[tuple[str, Iterable[Chunk]]], start: int, end: int, step_s: int) -> PairHistory:
    """Build the chart data for a pair. `ends` holds the name and the stored metrics of each of the two nodes."""
    (a, _), (b, _) = ends
    gathered = [
        aggregate(chunks, start, end, step_s, _filter_for_peer(peer))
        for (_, chunks), peer in zip(ends, (b, a), strict=True)
    ]
    first, last = _used_range([x + y for x, y in zip(gathered[0][1], gathered[1][1], strict=True)])
    histories = [
        _end_history(node, peer, cells, samples, first, last)
        for (node, peer), (cells, samples) in zip(((a, b), (b, a)), gathered, strict=True)
    ]
    return PairHistory(
        pair=f"{a}--{b}", step_s=step_s, at=_slot_times(start, step_s, first, last), ends=(histories[0], histories[1])
    )


def _end_history(
    node: str, peer: str, cells: dict[str, Cells], samples: list[int], first: int, last: int
) -> EndHistory:
    ways = {name: cells.get(f"{name}:{peer}") or Cells(len(samples)) for name in ROUTE_METRICS}
    counted = sum(ways[ROUTE_METRICS[0]].counts)
    scale = METRICS[ROUTE_METRICS[0]].unit.scale
    return EndHistory(
        node=node,
        paths=_link_bands(cells, first, last),
        ways=Ways(
            **{name: _band_values(f"{name}:{peer}", way_cells, first, last)["mean"] for name, way_cells in ways.items()}
        ),
        shares=Shares(
            **{name: sum(way_cells.totals) / counted / scale if counted else None for name, way_cells in ways.items()}
        ),
    )


def _link_bands(cells: dict[str, Cells], first: int, last: int) -> list[LinkBands]:
    by_link: dict[tuple[str, str], dict[str, Band]] = {}
    for key in sorted(cells):
        metric, _, target = key.partition(":")
        if metric in LINK_METRICS:
            peer, _, path = target.partition(":")
            by_link.setdefault((peer, path), {})[metric] = Band(**_band_values(key, cells[key], first, last))
    return [
        LinkBands(peer=peer, path=path, rtt_s=bands.get("rtt"), jitter_s=bands.get("jitter"), loss=bands.get("loss"))
        for (peer, path), bands in sorted(by_link.items())
    ]


def _is_known_metric(key: str) -> bool:
    """Return whether this release knows the metric. A newer release may have stored additional metrics."""
    return key.partition(":")[0] in METRICS


def _is_machine_metric(key: str) -> bool:
    return _is_known_metric(key) and key.partition(":")[0] not in _PER_PEER_METRICS


def _filter_with_peers(peers: Collection[str]) -> Callable[[str], bool]:
    def accepts(key: str) -> bool:
        metric, _, target = key.partition(":")
        return target.partition(":")[0] in peers if metric in _PER_PEER_METRICS else metric in METRICS

    return accepts


def _filter_for_peer(peer: str) -> Callable[[str], bool]:
    """Return a filter that selects the link metrics and the route metrics for `peer`."""

    def accepts(key: str) -> bool:
        metric, _, target = key.partition(":")
        return metric in _PER_PEER_METRICS and target.partition(":")[0] == peer

    return accepts


def _used_range(samples: Sequence[float]) -> tuple[int, int]:
    """Return slice bounds for `samples` that leave out the empty time slots at the start and at the end."""
    used = [slot for slot, count in enumerate(samples) if count]
    return (used[0], used[-1] + 1) if used else (0, 0)


def _slot_times(start: int, step_s: int, first: int, last: int) -> list[int]:
    return [start + slot * step_s for slot in range(first, last)]


def _band_values(key: str, cells: Cells, first: int, last: int) -> dict[str, Series]:
    scale = METRICS[key.partition(":")[0]].unit.scale
    parts = {"low": cells.low, "mean": cells.means(), "high": cells.high}
    return {name: Series(column, range(first, last), scale) for name, column in parts.items()}


def _sort_key(key: str) -> tuple[int, str]:
    metric, _, device = key.partition(":")
    return _ORDER[metric], device


class SparkBuffer:
    """A compact ring buffer with the last hour of one metric, for a sparkline."""

    __slots__ = ("_counts", "_last", "_totals")

    def __init__(self) -> None:
        self._clear()

    def _clear(self) -> None:
        self._last = 0
        self._totals = array("q", bytes(8 * SPARK_POINTS))
        self._counts = array("i", bytes(4 * SPARK_POINTS))

    def add(self, at: int, figure: int, count: int = 1) -> None:
        slot = at // SPARK_S
        if slot < self._last - SPARK_POINTS:
            # The clock was set back by more than an hour, so start over.
            self._clear()
        for passed in range(max(self._last, slot - SPARK_POINTS) + 1, slot + 1):
            self._totals[passed % SPARK_POINTS] = self._counts[passed % SPARK_POINTS] = 0
        self._last = max(self._last, slot)
        if slot > self._last - SPARK_POINTS:
            self._totals[slot % SPARK_POINTS] += figure * count
            self._counts[slot % SPARK_POINTS] += count

    def means(self, now_slot: int) -> list[float | None]:
        """Return the mean of each time slot, or None for a slot without samples. The last slot is `now_slot`."""
        points: list[float | None] = []
        for slot in range(now_slot - SPARK_POINTS + 1, now_slot + 1):
            count = self._counts[slot % SPARK_POINTS] if self._last - SPARK_POINTS < slot <= self._last else 0
            points.append(self._totals[slot % SPARK_POINTS] / count if count else None)
        return points
