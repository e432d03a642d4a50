"""Adds the routes of a node's traffic and the response times of checks to the values in `chart_values.py`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from vagus_protocol.chart_values import MAX_CHART_LINKS, MAX_VALUE, chart_values
from vagus_protocol.messages import Link, Observed, Relay, Report
from vagus_protocol.metrics import METRICS

ROUTE_METRICS: Final = ("direct", "relayed", "backup")
_SCALE: Final = {name: METRICS[name].unit.scale for name in ("rtt", *ROUTE_METRICS)}


def scaled_values(report: Report, observed: Observed | None) -> dict[str, int]:
    """Return a node's current chart values by key. `observed` adds which path its traffic takes to each peer."""
    values = chart_values(report)
    if observed is not None:
        values |= _route_flags(report.links[:MAX_CHART_LINKS], observed)
    return values


def response_key(check_id: str) -> str:
    """A check's response time is stored in the unit of a round trip."""
    return f"rtt:{check_id}"


def response_values(response_s: Mapping[str, float]) -> dict[str, int]:
    return {response_key(key): min(round(each * _SCALE["rtt"]), MAX_VALUE) for key, each in response_s.items()}


def unscale(key: str, figure: float) -> float:
    """Convert a stored integer back to the metric's unit. `figure` may also be the mean of several stored integers."""
    return round(figure) / METRICS[key.partition(":")[0]].unit.scale


def _route_flags(links: tuple[Link, ...], observed: Observed) -> dict[str, int]:
    """Return three flags per peer: "direct", "relayed" and "backup". The flag for the route in use is 1.

    Tailscale does not report the route to an idle peer. All three flags are then 0. Over time, the three averages
    therefore add up to the fraction of time for which the route was known.
    """
    primaries: dict[str, Link] = {}
    kinds: dict[str, str] = {}
    for link in links:
        primary = primaries.setdefault(link.peer, link)
        if link.path == observed.paths.get(link.peer):
            kinds.setdefault(link.peer, _route_kind(link, link is primary))
    return {
        f"{metric}:{peer}": _SCALE[metric] if metric == kinds.get(peer) else 0
        for peer in primaries
        if peer in observed.paths
        for metric in ROUTE_METRICS
    }


def _route_kind(link: Link, is_primary: bool) -> str:
    if not is_primary or link.relay is Relay.RIDING_BACKUP:
        return "backup"
    if link.relay in (Relay.DERP, Relay.PEER_RELAY):
        return "relayed"
    return "" if link.relay is Relay.IDLE else "direct"
