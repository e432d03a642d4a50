"""Routes for chart data: /nodes/NAME/history and /links/PAIR/history (both also as .csv), /usage and /sparklines."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import nullcontext
from typing import Annotated, Final, Literal, TypeVar, cast

import msgspec
from litestar import MediaType, Response, get
from litestar.exceptions import HTTPException
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, QueryParameter
from msgspec import Meta

from vagus_controller.api import chart_csv
from vagus_controller.api.check_routes import find_check
from vagus_controller.api.routes import find_pair, not_found
from vagus_controller.checks.listing import CheckListing
from vagus_controller.history.availability import Availability
from vagus_controller.models.chart_views import ChartSource, NodeHistory, PairHistory, Sparklines
from vagus_controller.models.usage import NodeUsage, UsageHistory
from vagus_controller.models.views import AvailabilityView, Operator
from vagus_controller.views.severity import rate_availability

# Maximum number of time slots in a response.
MAX_SLOTS: Final = 1500
CSV_MEDIA_TYPE: Final = "text/csv"
_RANGES: Final = {"1h": 3600, "24h": 86400, "7d": 7 * 86400, "30d": 30 * 86400}
_MIN_STEP_S: Final = 10
# Largest accepted timestamp: later than any real clock, but small enough not to overflow.
_MAX_TIMESTAMP: Final = 2**33

Range = Annotated[
    Literal["1h", "24h", "7d", "30d"] | None,
    QueryParameter(description="Length of the period that ends at `until`; alternative to `since`."),
]
Since = Annotated[float | None, QueryParameter(ge=0, le=_MAX_TIMESTAMP, description="Unix timestamp in seconds.")]
Until = Annotated[
    float | None, QueryParameter(ge=0, le=_MAX_TIMESTAMP, description="Unix timestamp in seconds (default: now).")
]
Step = Annotated[
    int | None,
    QueryParameter(
        ge=_MIN_STEP_S, le=_MAX_TIMESTAMP, description="Seconds per data point (default: the stored resolution)."
    ),
]
WithLinks = Annotated[bool, QueryParameter(description="Include round trip, jitter and loss of the node's links.")]
Peers = Annotated[
    list[Annotated[str, Meta(max_length=63)]] | None,
    QueryParameter(max_items=100, description="Only links to these peers; repeat `peer=NAME` for several."),
]
At = Annotated[
    float | None,
    QueryParameter(ge=0, le=_MAX_TIMESTAMP, description="Unix timestamp in seconds (default: the latest)."),
]
Span = Annotated[int, QueryParameter(ge=1, le=31 * 86400, description="Seconds from `at` to take the mean over.")]


_History = TypeVar("_History", NodeHistory, PairHistory)


async def _json_response(history: _History) -> Response[_History]:
    """Encode chart data in a thread. The event loop can run whenever the encoder converts a series."""
    body = await asyncio.to_thread(msgspec.json.encode, history, enc_hook=list)
    return Response(cast("_History", body), media_type=MediaType.JSON)


def history_routes(
    operator: Operator,
    charts: ChartSource,
    availability: Availability,
    clock: Callable[[], float],
    checks: CheckListing | None,
) -> tuple[HTTPRouteHandler, ...]:
    # With all links, a node's history can need tens of megabytes, so such requests are answered one at a time.
    large_reads = asyncio.Lock()

    def resolve_period(
        range: str | None, since: float | None, until: float | None, step: int | None
    ) -> tuple[int, int, int]:
        """Return the start, end and step of the requested period, with start and end rounded to whole steps."""
        if range is not None and since is not None:
            raise HTTPException(status_code=400, detail="range: cannot be combined with since; omit one")
        end = clock() if until is None else until
        start = max(end - _RANGES[range or "1h"], 0) if since is None else since
        if start >= end:
            raise HTTPException(status_code=400, detail="since: must be earlier than until (default: now)")
        step_s = step or charts.best_step(math.floor(start), math.ceil(end))
        first, last = math.floor(start / step_s) * step_s, math.ceil(end / step_s) * step_s
        if (last - first) // step_s > MAX_SLOTS + 1:
            min_step_s = math.ceil((end - start) / MAX_SLOTS)
            raise HTTPException(
                status_code=400,
                detail=f"step: yields more than {MAX_SLOTS} points; use {min_step_s} or more, or a shorter period",
            )
        return first, last, step_s

    def require_node(name: str) -> None:
        # Look in the stored chart data first. In a large fleet, the snapshot takes longer than the chart itself.
        if not charts.has_node(name) and name not in (node_names := operator.snapshot().names):
            raise not_found("node", name, node_names)

    async def load_node_history(
        name: str, period: tuple[int, int, int], links: bool, peer: list[str] | None
    ) -> NodeHistory:
        require_node(name)
        start, end, step_s = period
        peers = frozenset(peer or ())
        read = charts.node_history
        return await asyncio.to_thread(read, name, start, end, step_s, links=links or bool(peers), peers=peers)

    async def load_pair_history(pair: str, period: tuple[int, int, int]) -> PairHistory:
        start, end, step_s = period
        a, _, b = pair.partition("--")
        a, b = min(a, b), max(a, b)
        if charts.has_node(a) and charts.has_node(b):
            history = await asyncio.to_thread(charts.pair_history, a, b, start, end, step_s)
            if any(pair_end.paths for pair_end in history.ends):
                return history
        a, b = find_pair(operator.snapshot(), pair)
        return await asyncio.to_thread(charts.pair_history, a, b, start, end, step_s)

    @get("/nodes/{name:str}/history", summary="A node's metrics over time")
    async def node_history(
        name: FromPath[str],
        range: Range = None,
        since: Since = None,
        until: Until = None,
        step: Step = None,
        links: WithLinks = False,
        peer: Peers = None,
    ) -> Response[NodeHistory]:
        period = resolve_period(range, since, until, step)
        async with large_reads if links else nullcontext():
            return await _json_response(await load_node_history(name, period, links, peer))

    @get("/nodes/{name:str}/history.csv", media_type=CSV_MEDIA_TYPE, summary="The same data as CSV")
    async def node_table(
        name: FromPath[str],
        range: Range = None,
        since: Since = None,
        until: Until = None,
        step: Step = None,
        links: WithLinks = False,
        peer: Peers = None,
    ) -> str:
        period = resolve_period(range, since, until, step)
        async with large_reads if links else nullcontext():
            return await asyncio.to_thread(chart_csv.node_csv, await load_node_history(name, period, links, peer))

    @get(
        "/links/{pair:str}/history", summary="A pair's paths over time, from both ends, and which path carried traffic"
    )
    async def pair_history(
        pair: FromPath[str], range: Range = None, since: Since = None, until: Until = None, step: Step = None
    ) -> Response[PairHistory]:
        return await _json_response(await load_pair_history(pair, resolve_period(range, since, until, step)))

    @get("/links/{pair:str}/history.csv", media_type=CSV_MEDIA_TYPE, summary="The same data as CSV")
    async def pair_table(
        pair: FromPath[str], range: Range = None, since: Since = None, until: Until = None, step: Step = None
    ) -> str:
        history = await load_pair_history(pair, resolve_period(range, since, until, step))
        return await asyncio.to_thread(chart_csv.pair_csv, history)

    async def load_check_history(name: str, period: tuple[int, int, int]) -> NodeHistory:
        return await asyncio.to_thread(charts.check_history, find_check(checks, name).id, *period)

    @get("/checks/{name:str}/history", summary="A check's response time over time")
    async def check_history(
        name: FromPath[str], range: Range = None, since: Since = None, until: Until = None, step: Step = None
    ) -> Response[NodeHistory]:
        return await _json_response(await load_check_history(name, resolve_period(range, since, until, step)))

    @get("/checks/{name:str}/history.csv", media_type=CSV_MEDIA_TYPE, summary="The same data as CSV")
    async def check_table(
        name: FromPath[str], range: Range = None, since: Since = None, until: Until = None, step: Step = None
    ) -> str:
        history = await load_check_history(name, resolve_period(range, since, until, step))
        return await asyncio.to_thread(chart_csv.node_csv, history)

    async def load_usage(name: str, at: float | None, span_s: int) -> NodeUsage:
        if at is None:
            return await asyncio.to_thread(charts.usage_now, name, operator.usage(name), clock())
        return await asyncio.to_thread(charts.usage_at, name, int(at), int(at) + span_s)

    @get("/nodes/{name:str}/usage", summary="What a node's containers, services and pods use")
    async def node_usage(name: FromPath[str], at: At = None, span_s: Span = 1) -> NodeUsage:
        require_node(name)
        return await load_usage(name, at, span_s)

    @get("/usage", summary="The same for every node")
    async def fleet_usage(at: At = None, span_s: Span = 1) -> Response[list[NodeUsage]]:
        async with large_reads:
            tables = [msgspec.json.encode(await load_usage(name, at, span_s)) for name in operator.snapshot().names]
        return Response(cast("list[NodeUsage]", b"[%b]" % b",".join(tables)), media_type=MediaType.JSON)

    @get("/nodes/{name:str}/usage/history", summary="A node's largest workloads over time")
    async def usage_history(
        name: FromPath[str], range: Range = None, since: Since = None, until: Until = None, step: Step = None
    ) -> UsageHistory:
        require_node(name)
        return await asyncio.to_thread(charts.usage_history, name, *resolve_period(range, since, until, step))

    @get("/sparklines", summary="Load per core of every node in the last hour")
    async def sparklines() -> Sparklines:
        return await asyncio.to_thread(charts.sparklines)

    @get("/availability", summary="How long the first path was down, and how long traffic was")
    async def outages(
        range: Annotated[Literal["24h", "30d"], QueryParameter(description="The time up to now.")] = "24h",
    ) -> AvailabilityView:
        return rate_availability(availability.view(range, clock()))

    return (
        *(node_history, node_table, pair_history, pair_table, check_history, check_table, sparklines, outages),
        *(node_usage, fleet_usage, usage_history),
    )
