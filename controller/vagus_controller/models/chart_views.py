"""The chart data that the API returns and the web page draws. `history/charts.py` builds it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Protocol

from vagus_controller.models.records import View
from vagus_controller.models.usage import NodeUsage, UsageHistory
from vagus_protocol.messages import Usage


class Band(View, frozen=True, kw_only=True):
    """Minimum, mean and maximum of a metric per time slot; null where there is no data."""

    low: Sequence[float | None]
    mean: Sequence[float | None]
    high: Sequence[float | None]


class Column(Band, frozen=True, kw_only=True):
    """The values of one metric over time. docs/reference/metrics.md lists the metric names.

    `of` names the disk, device or program that was measured, or is "" for the whole machine.
    """

    metric: str
    of: str
    unit: str


class LinkBands(View, frozen=True, kw_only=True):
    """A link's measurements, as one of its two nodes took them. A series is null if it has no data in this period."""

    peer: str
    path: str
    rtt_s: Band | None
    jitter_s: Band | None
    loss: Band | None


class NodeHistory(View, frozen=True, kw_only=True):
    """A node's metrics over time.

    `at` holds the start of each slot as a Unix timestamp, and each slot is `step_s` long. A metric that the machine
    lacks has no column. Empty slots at the start and end are omitted.
    """

    node: str
    step_s: int
    at: list[int]
    columns: list[Column]
    links: list[LinkBands]


class Shares(View, frozen=True, kw_only=True):
    """The fractions of time that traffic took each kind of route.

    `direct` is the primary path without a relay, and `relayed` is the primary path through a relay. `backup` is a
    backup path. For the rest of the time, the route is unknown. null means that there is no data.
    """

    direct: float | None
    relayed: float | None
    backup: float | None


class Ways(View, frozen=True, kw_only=True):
    """For each time slot, the fractions of time that traffic went directly, through a relay, or over a backup."""

    direct: Sequence[float | None]
    relayed: Sequence[float | None]
    backup: Sequence[float | None]


class EndHistory(View, frozen=True, kw_only=True):
    """The history of a pair, as one of its two nodes measured it.

    `ways` gives the routes that traffic took in each time slot. `shares` gives the same for the whole period.
    """

    node: str
    paths: list[LinkBands]
    ways: Ways
    shares: Shares


class PairHistory(View, frozen=True, kw_only=True):
    """The history of a pair, as measured by both nodes. `at` and `step_s` mean the same as in `NodeHistory`."""

    pair: str
    step_s: int
    at: list[int]
    ends: tuple[EndHistory, EndHistory]


class Sparklines(View, frozen=True, kw_only=True):
    """The recent load per CPU core of every node.

    Each value is the mean over `step_s` seconds. Every series ends at `end`, a Unix timestamp.
    """

    step_s: int
    end: int
    nodes: dict[str, list[float | None]]


class ChartSource(Protocol):
    """The API's read access to chart data. It is thread-safe, and times are Unix timestamps."""

    def has_node(self, node: str) -> bool: ...
    def best_step(self, start: int, end: int) -> int: ...
    def check_history(self, check_id: str, start: int, end: int, step_s: int) -> NodeHistory: ...
    def node_history(
        self, node: str, start: int, end: int, step_s: int, *, links: bool = False, peers: Collection[str] = ()
    ) -> NodeHistory:
        """Return the chart data for one node.

        If `links` is true, include the node's links. If `peers` is not empty, include only the links to those peers.
        """

    def pair_history(self, a: str, b: str, start: int, end: int, step_s: int) -> PairHistory: ...
    def sparklines(self) -> Sparklines: ...
    def usage_now(self, node: str, usage: Usage | None, wall: float) -> NodeUsage: ...
    def usage_at(self, node: str, start: int, end: int) -> NodeUsage: ...
    def usage_history(self, node: str, start: int, end: int, step_s: int) -> UsageHistory: ...
