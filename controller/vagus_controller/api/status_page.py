"""Renders the public status page from `[http.public_status]`, as HTML that needs no sign-in, script or API.

The page contains only text from the configuration and this file, numbers, times, and incident titles if enabled. It is
rebuilt at most every few seconds, however many requests arrive.
"""

from __future__ import annotations

import asyncio
import contextlib
import html
import ipaddress
import time
from collections.abc import Callable
from datetime import UTC, datetime
from enum import IntEnum
from typing import Final

from litestar import get
from litestar.handlers import HTTPRouteHandler
from litestar.response import Response

from vagus_controller.api.page import shell
from vagus_controller.config import PublicStatus, StatusGroup
from vagus_controller.models.chart_views import Charts
from vagus_controller.models.names import name_key
from vagus_controller.models.views import FleetView, NodeView, Operator, PairView

FRESH_S: Final = 5.0
UPTIME_FRESH_S: Final = 600.0
_HOUR_S: Final = 3600
_DAY_S: Final = 86400
# The liveness state of a node that sends no reports and that no peer can reach.
_GONE: Final = "node down"
# Liveness states shown as unknown: the agent was stopped, or there is no evidence. A node that is only cut off from the
# broker counts as working, because its peers reach it.
_UNTOLD: Final = ("offline", "unknown")


class Standing(IntEnum):
    """The status of a group of nodes. Higher values are worse."""

    WELL = 0
    UNKNOWN = 1
    DISRUPTED = 2
    PARTLY_OUT = 3
    OUT = 4


_WORDS: Final = {
    Standing.WELL: ("ok", "Working"),
    Standing.UNKNOWN: ("unknown", "Unknown"),
    Standing.DISRUPTED: ("warning", "Disrupted"),
    Standing.PARTLY_OUT: ("warning", "Partial outage"),
    Standing.OUT: ("critical", "Down"),
}
_OVERALL: Final = {
    Standing.WELL: "All systems operational",
    Standing.UNKNOWN: "The status of some systems is unknown",
    Standing.DISRUPTED: "Some connections are disrupted",
    Standing.PARTLY_OUT: "Some systems are down",
    Standing.OUT: "Something is down",
}
# SVG icons by severity, the same as in dom.js, so that status does not depend on colour alone.
_SHAPES: Final = {
    "ok": '<circle class="fill" cx="8" cy="8" r="7"/><path class="cut" d="M4.9 8.3l2.2 2.2 4.1-4.6"/>',
    "unknown": '<circle class="line" cx="8" cy="8" r="5.5" stroke-dasharray="2.4 2.2"/>',
    "warning": '<path class="fill round" d="M8 1.6L15 14H1z"/><path class="cut" d="M8 6v3.7M8 11.8v.2"/>',
    "critical": '<path class="fill round" d="M5.1 1h5.8L15 5.1v5.8L10.9 15H5.1L1 10.9V5.1z"/>'
    '<path class="cut" d="M5.6 5.6l4.8 4.8M10.4 5.6l-4.8 4.8"/>',
}


def members(fleet: FleetView, group: StatusGroup) -> tuple[NodeView, ...]:
    nodes, sites = set(map(name_key, group.nodes)), set(map(name_key, group.sites))
    return tuple(node for node in fleet.nodes if node.name in nodes or name_key(node.site) in sites)


def standing(fleet: FleetView, nodes: tuple[NodeView, ...]) -> Standing:
    """Return the status of a group of nodes, as the users of their services would experience it."""
    if fleet.observer.state != "connected" or not nodes:
        return Standing.UNKNOWN
    gone = sum(node.liveness.state == _GONE for node in nodes)
    if gone:
        return Standing.OUT if gone == len(nodes) else Standing.PARTLY_OUT
    names = {node.name for node in nodes}
    if any(_is_dark(pair) for pair in fleet.pairs if names & set(pair.nodes)):
        return Standing.DISRUPTED
    untold = any(node.liveness.state in _UNTOLD for node in nodes)
    return Standing.UNKNOWN if untold else Standing.WELL


def _is_dark(pair: PairView) -> bool:
    """Return whether the pair's traffic is routed over an unusable path."""
    dead = {path.path for path in pair.paths if path.unusable}
    return bool(dead & set(pair.observed))


def uptime(present: list[set[int]], hours: set[int]) -> float | None:
    """Return the mean share of `hours` in which each node reported, or None if there is no data.

    Hours before a node's first report do not count.
    """
    shares = []
    for mine in present:
        known = {hour for hour in hours if mine and hour >= min(mine)}
        if known:
            shares.append(len(mine & known) / len(known))
    return sum(shares) / len(shares) if shares else None


def render(status: PublicStatus, fleet: FleetView, uptimes: dict[str, float | None], at: float) -> str:
    """Render the status page. `uptimes` maps each group's name to its uptime."""
    standings = [(group, standing(fleet, members(fleet, group))) for group in status.group]
    worst = max((each for _, each in standings), default=standing(fleet, fleet.nodes))
    severity = _WORDS[worst][0]
    rows = "".join(_row(status, group, how, uptimes.get(group.name)) for group, how in standings)
    title = html.escape(status.title)
    return shell(
        "status",
        title=title,
        severity=severity,
        icon=_icon(severity, 40),
        overall=_OVERALL[worst],
        groups=f'<ul class="groups card">{rows}</ul>' if rows else "",
        incidents=_incidents(fleet) if status.incidents else "",
        at=_moment(at),
    )


def _row(status: PublicStatus, group: StatusGroup, how: Standing, share: float | None) -> str:
    severity, word = _WORDS[how]
    counted = ""
    if status.uptime_days:
        told = "No uptime data yet" if share is None else f"{_percent(share)} up, {status.uptime_days} days"
        counted = f'<span class="muted">{told}</span>'
    name = f'<span class="name">{html.escape(group.name)}</span>'
    return f'<li>{name}{counted}<span class="word {severity}">{_icon(severity, 18)}{word}</span></li>'


def _percent(share: float) -> str:
    """Format a share as a percentage, rounding down so that only perfect uptime shows as 100 %."""
    return "100 %" if share == 1 else f"{int(share * 10_000) / 100:.2f} %"


def _incidents(fleet: FleetView) -> str:
    rows = "".join(
        f"<li>{_icon(_severity(each.severity), 18)}<span>{html.escape(_told(each.title))}"
        f' <span class="muted">since {_moment(each.at)}</span></span></li>'
        for each in fleet.incidents[:20]
    )
    body = f'<ul class="incidents">{rows}</ul>' if rows else '<p class="empty">None.</p>'
    return (
        f'<section class="card" aria-labelledby="incidents"><h2 id="incidents">Current incidents</h2>{body}</section>'
    )


def _told(title: str) -> str:
    """Capitalise an incident's title and hide any IP addresses, which certificate incidents include."""
    words = " ".join("…" if _is_address(word) else word for word in title.split(" "))
    return words[:1].upper() + words[1:]


def _is_address(word: str) -> bool:
    bare = word.strip(",;.()")
    for text in (bare, bare.rpartition(":")[0], bare.strip("[]"), bare.rpartition(":")[0].strip("[]")):
        with contextlib.suppress(ValueError):
            ipaddress.ip_interface(text)
            return True
    return False


def _severity(name: str) -> str:
    return name if name in _SHAPES else "unknown"


def _icon(severity: str, size: int) -> str:
    return (
        f'<svg class="icon {severity}" viewBox="0 0 16 16" width="{size / 16}rem" height="{size / 16}rem" '
        'aria-hidden="true">'
        f"{_SHAPES[severity]}</svg>"
    )


def _moment(at: float) -> str:
    when = datetime.fromtimestamp(at, UTC)
    return f'<time datetime="{when:%Y-%m-%dT%H:%M:%SZ}">{when:%-d %B %Y, %H:%M} UTC</time>'


class StatusPage:
    """Caches the rendered status page and the groups' uptimes."""

    def __init__(self, status: PublicStatus, operator: Operator, charts: Charts) -> None:
        self._status = status
        self._operator = operator
        self._charts = charts
        self._text = ""
        self._made = -FRESH_S
        self._uptimes: dict[str, float | None] = {}
        self._counted = -UPTIME_FRESH_S
        self._counting: asyncio.Task[None] | None = None

    def text(self, now: float, at: float) -> str:
        """Return the page, rebuilding it if it is stale. `now` is monotonic time, and `at` is Unix time."""
        if now - self._made >= FRESH_S:
            fleet = self._operator.fleet()
            if self._status.uptime_days and self._counting is None and now - self._counted >= UPTIME_FRESH_S:
                self._counted = now
                self._counting = asyncio.create_task(self._count(fleet, at))
            self._text = render(self._status, fleet, self._uptimes, at)
            self._made = now
        return self._text

    async def _count(self, fleet: FleetView, at: float) -> None:
        try:
            self._uptimes = await asyncio.to_thread(self._counted_uptimes, fleet, at)
        finally:
            self._counting = None

    def _counted_uptimes(self, fleet: FleetView, at: float) -> dict[str, float | None]:
        """Compute each group's uptime from the hours for which the archive has data on its nodes.

        Hours without data on any node are ignored, because the controller itself was down then.
        """
        end = int(at) // _HOUR_S * _HOUR_S
        start = end - self._status.uptime_days * _DAY_S
        groups = {group.name: [node.name for node in members(fleet, group)] for group in self._status.group}
        present = {}
        for name in {name for names in groups.values() for name in names}:
            told = self._charts.node_history(name, start, end, _HOUR_S)
            lag = next((column for column in told.columns if column.metric == "agent_lag"), None)
            values = lag.mean if lag is not None else []
            present[name] = {hour for hour, value in zip(told.at, values, strict=False) if value is not None}
        hours = set().union(*present.values()) if present else set()
        return {group: uptime([present[name] for name in names], hours) for group, names in groups.items()}


def status_routes(
    status: PublicStatus | None, operator: Operator, charts: Charts, clock: Callable[[], float]
) -> tuple[HTTPRouteHandler, ...]:
    """Return the route for /status, or no routes if the status page is disabled."""
    if status is None:
        return ()
    made = StatusPage(status, operator, charts)

    @get("/status", include_in_schema=False, opt={"public": True})
    async def public_status() -> Response[str]:
        text = made.text(time.monotonic(), clock())
        return Response(text, media_type="text/html", headers={"Cache-Control": f"public, max-age={int(FRESH_S)}"})

    return (public_status,)
