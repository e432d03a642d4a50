"""Renders the public status page as HTML that needs no sign-in, script or API.

The page exists if `[http.public_status]` is set, or if a check is public. It contains only text from the configuration
and this file, the names of public checks, numbers, times, and incident titles if enabled. It is rebuilt at most every
few seconds, however many requests arrive.
"""

from __future__ import annotations

import asyncio
import contextlib
import html
import ipaddress
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from enum import IntEnum
from typing import Final

from litestar import get
from litestar.exceptions import NotFoundException
from litestar.handlers import HTTPRouteHandler
from litestar.response import Response

from vagus_controller.api.page import render_template
from vagus_controller.api.slices import read_fleet
from vagus_controller.checks.listing import CheckListing, PublicCheck
from vagus_controller.config import PublicStatusConfig, StatusGroup
from vagus_controller.history.uptime import DAY_S, Uptime, UptimeSummary
from vagus_controller.models.names import name_key
from vagus_controller.models.phrases import uptime_percent
from vagus_controller.models.service_checks import UptimeSlot
from vagus_controller.models.views import FleetView, NodeView, Operator, PairView
from vagus_protocol.durations import seconds

PAGE_TTL_S: Final = 5.0
# The page names unseen time from this many seconds on. Restarts, and the wait for a node's next report, add up to less.
_NOTABLE_GAP_S: Final = 900.0
# The state that the controller gives to a node that sends no reports and that no peer can reach.
_DOWN_STATE: Final = "node down"
# The node states that the status page shows as unknown: the agent was stopped, or we have no information. A node that
# has only lost its connection to the broker is shown as working, because its peers still reach it.
_UNKNOWN_STATES: Final = ("offline", "unknown")
_CHECKS_ONLY: Final = PublicStatusConfig(title="Services", uptime_days=30)


class GroupStatus(IntEnum):
    """The status of a group of nodes. Higher values are worse."""

    OK = 0
    UNKNOWN = 1
    DISRUPTED = 2
    PARTIAL_OUTAGE = 3
    DOWN = 4


_LABELS: Final = {
    GroupStatus.OK: ("ok", "Working"),
    GroupStatus.UNKNOWN: ("unknown", "Unknown"),
    GroupStatus.DISRUPTED: ("warning", "Disrupted"),
    GroupStatus.PARTIAL_OUTAGE: ("warning", "Partial outage"),
    GroupStatus.DOWN: ("critical", "Down"),
}
_CHECK_STATUSES: Final = {"up": GroupStatus.OK, "down": GroupStatus.DOWN, "unseen": GroupStatus.UNKNOWN}
_HEADLINES: Final = {
    GroupStatus.OK: "All systems operational",
    GroupStatus.UNKNOWN: "The status of some systems is unknown",
    GroupStatus.DISRUPTED: "Some connections are disrupted",
    GroupStatus.PARTIAL_OUTAGE: "Some systems are down",
    GroupStatus.DOWN: "Something is down",
}
# The height of a day's bar by severity, as in checks.js, so that a bar does not depend on colour alone.
_BAR_HEIGHTS: Final = {"ok": 10, "warning": 14, "critical": 18}
# SVG icons by severity, the same as in dom.js, so that status does not depend on colour alone.
_ICONS: Final = {
    "ok": '<circle class="fill" cx="8" cy="8" r="7"/><path class="cut" d="M4.9 8.3l2.2 2.2 4.1-4.6"/>',
    "unknown": '<circle class="line" cx="8" cy="8" r="5.5" stroke-dasharray="2.4 2.2"/>',
    "warning": '<path class="fill round" d="M8 1.6L15 14H1z"/><path class="cut" d="M8 6v3.7M8 11.8v.2"/>',
    "critical": '<path class="fill round" d="M5.1 1h5.8L15 5.1v5.8L10.9 15H5.1L1 10.9V5.1z"/>'
    '<path class="cut" d="M5.6 5.6l4.8 4.8M10.4 5.6l-4.8 4.8"/>',
}


def group_members(fleet: FleetView, group: StatusGroup) -> tuple[NodeView, ...]:
    nodes, sites = set(map(name_key, group.nodes)), set(map(name_key, group.sites))
    return tuple(node for node in fleet.nodes if node.name in nodes or name_key(node.site) in sites)


def group_status(fleet: FleetView, nodes: tuple[NodeView, ...]) -> GroupStatus:
    """Return the status of a group of nodes, as the users of their services would experience it."""
    if fleet.observer.state != "connected" or not nodes:
        return GroupStatus.UNKNOWN
    down_count = sum(node.liveness.state == _DOWN_STATE for node in nodes)
    if down_count:
        return GroupStatus.DOWN if down_count == len(nodes) else GroupStatus.PARTIAL_OUTAGE
    names = {node.name for node in nodes}
    # A node that is down counts only against its own groups.
    if any(_uses_dead_path(pair) for pair in fleet.pairs if names & set(pair.nodes) and not pair.unreachable):
        return GroupStatus.DISRUPTED
    has_unknown = any(node.liveness.state in _UNKNOWN_STATES for node in nodes)
    return GroupStatus.UNKNOWN if has_unknown else GroupStatus.OK


def _uses_dead_path(pair: PairView) -> bool:
    """Return whether the pair's traffic is routed over an unusable path."""
    dead = {path.path for path in pair.paths if path.unusable}
    return bool(dead & set(pair.observed))


def render(
    status: PublicStatusConfig,
    fleet: FleetView,
    uptimes: dict[str, UptimeSummary | None],
    at: float,
    checks: Sequence[PublicCheck] = (),
    days: Mapping[str, tuple[UptimeSlot, ...]] | None = None,
) -> str:
    """Render the status page. `uptimes` and `days` map each group's name to its uptime, and to the days seen."""
    states = {group.name: group_status(fleet, group_members(fleet, group)) for group in status.group}
    entries = [(name, state, uptimes.get(name), (days or {}).get(name, ())) for name, state in states.items()]
    entries += [(check.name, _CHECK_STATUSES[check.state], check.uptime, check.days) for check in checks]
    worst = max((entry[1] for entry in entries), default=group_status(fleet, fleet.nodes))
    severity = _LABELS[worst][0]
    rows = "".join(
        f"<li>{_render_row(status, name, state, uptime)}{_render_bars(seen, status.uptime_days, at)}</li>"
        for name, state, uptime, seen in entries
    )
    title = html.escape(status.title)
    return render_template(
        "status",
        title=title,
        severity=severity,
        icon=_render_icon(severity, 40),
        overall=_HEADLINES[worst],
        groups=f'<ul class="groups card">{rows}</ul>' if rows else "",
        incidents=_render_incidents(fleet) if status.incidents else "",
        at=_render_time(at),
    )


def _describe_uptime(uptime: UptimeSummary | None) -> str:
    if uptime is None:
        return "No uptime data yet"
    text = f"{uptime_percent(uptime.share)} up over {seconds(uptime.seen_s)}"
    return f"{text}; no data for {seconds(uptime.unseen_s)}" if uptime.unseen_s >= _NOTABLE_GAP_S else text


def _render_row(status: PublicStatusConfig, name: str, state: GroupStatus, uptime: UptimeSummary | None) -> str:
    severity, label = _LABELS[state]
    uptime_html = f'<span class="muted">{_describe_uptime(uptime)}</span>' if status.uptime_days else ""
    head = f'<span class="name">{html.escape(name)}</span>'
    return f'{head}{uptime_html}<span class="word {severity}">{_render_icon(severity, 18)}{label}</span>'


def _render_bars(days: Sequence[UptimeSlot], count: int, at: float) -> str:
    """Draw the seen days among the last `count`. Give only shares, because seconds would reveal a group's size."""
    bars, outages = [], []
    first = (at // DAY_S - count + 1) * DAY_S
    for day in (each for each in days if each.up_s or each.down_s):
        words = f"{_day_name(day.at)}: {uptime_percent(day.up_s / (day.up_s + day.down_s))} up"
        outages += [words] if day.down_s else []
        x, height = int(day.at - first) // DAY_S * 10 + 1, _BAR_HEIGHTS[day.severity]
        box = f'x="{x}" y="{18 - height}" width="8" height="{height}"'
        bars.append(f'<rect class="{day.severity}" {box}><title>{words}</title></rect>')
    if not bars:
        return ""
    return (
        f'<svg class="bars" viewBox="0 0 {count * 10} 18" preserveAspectRatio="none" role="img" '
        f'aria-label="{"; ".join(outages) or "No outage seen"}">{"".join(bars)}</svg>'
        f'<p class="axis muted"><span>{_day_name(first)}</span><span>Today</span></p>'
    )


def _day_name(at: float) -> str:
    return f"{datetime.fromtimestamp(at, UTC):%-d %b}"


def _render_incidents(fleet: FleetView) -> str:
    rows = "".join(
        f"<li>{_render_icon(_severity(incident.severity), 18)}<span>{html.escape(_public_title(incident.title))}"
        f' <span class="muted">since {_render_time(incident.at)}</span></span></li>'
        for incident in fleet.incidents[:20]
    )
    body = f'<ul class="incidents">{rows}</ul>' if rows else '<p class="empty">None.</p>'
    return (
        f'<section class="card" aria-labelledby="incidents"><h2 id="incidents">Current incidents</h2>{body}</section>'
    )


def _public_title(title: str) -> str:
    """Capitalise an incident's title and hide IP addresses, which can appear in titles about certificates."""
    redacted = " ".join("…" if _is_address(word) else word for word in title.split(" "))
    return redacted[:1].upper() + redacted[1:]


def _is_address(word: str) -> bool:
    bare = word.strip(",;.()")
    for text in (bare, bare.rpartition(":")[0], bare.strip("[]"), bare.rpartition(":")[0].strip("[]")):
        with contextlib.suppress(ValueError):
            ipaddress.ip_interface(text)
            return True
    return False


def _severity(name: str) -> str:
    return name if name in _ICONS else "unknown"


def _render_icon(severity: str, size: int) -> str:
    return (
        f'<svg class="icon {severity}" viewBox="0 0 16 16" width="{size / 16}rem" height="{size / 16}rem" '
        'aria-hidden="true">'
        f"{_ICONS[severity]}</svg>"
    )


def _render_time(at: float) -> str:
    when = datetime.fromtimestamp(at, UTC)
    return f'<time datetime="{when:%Y-%m-%dT%H:%M:%SZ}">{when:%-d %B %Y, %H:%M} UTC</time>'


class StatusPage:
    """Caches the rendered status page. `nodes` has the nodes' uptime."""

    def __init__(
        self, status: PublicStatusConfig, operator: Operator, nodes: Uptime, checks: CheckListing | None = None
    ) -> None:
        self._checks = checks
        self._status = status
        self._operator = operator
        self._nodes = nodes
        self._text = ""
        self._rendered_at = -PAGE_TTL_S
        # Visitors who arrive while the fleet is being read wait for the same page.
        self._rendering = asyncio.Lock()

    async def text(self, now: float, at: float) -> str:
        """Return the page, rebuilding it if it is stale. `now` is monotonic time, and `at` is Unix time."""
        async with self._rendering:
            if now - self._rendered_at < PAGE_TTL_S:
                return self._text
            fleet, days = await read_fleet(self._operator.snapshot), self._status.uptime_days
            groups = {group.name: [node.name for node in group_members(fleet, group)] for group in self._status.group}
            uptimes = {name: self._nodes.summary(nodes, DAY_S, days, at) for name, nodes in groups.items()}
            seen = {name: self._nodes.seen_slots(nodes, DAY_S, days, at) for name, nodes in groups.items()}
            checks = self._checks.public(days) if self._checks else ()
            # Hundreds of rows with 90 bars each would hold up the controller's decisions.
            self._text = await asyncio.to_thread(render, self._status, fleet, uptimes, at, checks, seen)
            self._rendered_at = now
        return self._text


def status_routes(
    status: PublicStatusConfig | None,
    operator: Operator,
    nodes: Uptime,
    clock: Callable[[], float],
    checks: CheckListing | None = None,
) -> tuple[HTTPRouteHandler, ...]:
    page = StatusPage(status or _CHECKS_ONLY, operator, nodes, checks)

    @get("/status", include_in_schema=False, opt={"public": True})
    async def public_status() -> Response[str]:
        if status is None and not (checks and checks.has_public):
            raise NotFoundException
        text = await page.text(time.monotonic(), clock())
        return Response(text, media_type="text/html", headers={"Cache-Control": f"public, max-age={int(PAGE_TTL_S)}"})

    return (public_status,)
