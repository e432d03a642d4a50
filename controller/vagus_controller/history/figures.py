"""Extracts the values for charts from a node's report.

The result is a dict that maps keys to integers. A key starts with the name of a metric in `METRICS`, such as "load".
Some metrics exist once per device or link. Their keys also name the device or link: "disk_used:/", "rtt:PEER:PATH".

Each value is multiplied by a fixed factor (the metric's `unit.scale`) and rounded to an integer. Most of these integers
take only one or two bytes on disk.

If a machine does not provide a metric, the key is left out. A missing value must not look like zero.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Final

from vagus_protocol.messages import Link, LinkState, Observed, Relay, Report
from vagus_protocol.metrics import METRICS

LINK_METRICS: Final = ("rtt", "jitter", "loss")
ROUTE_METRICS: Final = ("direct", "relayed", "backup")
_SCALE: Final = {name: METRICS[name].unit.scale for name in (*LINK_METRICS, *ROUTE_METRICS)}

# The largest magnitude that fits in a signed 32-bit integer.
_MAX_VALUE: Final = 2**31 - 1
# A report is untrusted input and could list thousands of devices or links. Limit their number, and the length of device
# names.
_MAX_DEVICES: Final = 16
_MAX_LINKS: Final = 500
_MAX_NAME_LENGTH: Final = 100
# Charts show a sleeping link's round trip for this many seconds after its check.
_CHECK_SHOWN_S: Final = 60.0


def scaled_values(report: Report, observed: Observed | None) -> dict[str, int]:
    """Return a node's current chart values by key. Each value is multiplied by its metric's `unit.scale` and rounded.

    The metrics come from `report`. `observed` adds which path the node's traffic takes to each peer.
    """
    values: dict[str, int] = {}
    for name, metric in METRICS.items():
        value = metric.source(report) if metric.source else None
        if isinstance(value, int | float):
            values[name] = round(value * metric.unit.scale)
        elif value is not None:
            for device, reading in islice(value.items(), _MAX_DEVICES):
                if reading is not None:
                    values[f"{name}:{device[:_MAX_NAME_LENGTH]}"] = round(reading * metric.unit.scale)
    links = report.links[:_MAX_LINKS]
    for link in links:
        # An agent keeps reporting the last round trip of a link that answers nothing, or that sleeps.
        is_old = link.asleep and (link.proven_s or 0.0) > _CHECK_SHOWN_S
        answers = link.state is not LinkState.DOWN and link.loss_10s != 1 and not is_old
        if answers and link.rtt_s is not None:
            values[f"rtt:{link.peer}:{link.path}"] = round(link.rtt_s * _SCALE["rtt"])
        if answers and link.jitter_s is not None:
            values[f"jitter:{link.peer}:{link.path}"] = round(link.jitter_s * _SCALE["jitter"])
        if link.loss_10s is not None:
            values[f"loss:{link.peer}:{link.path}"] = round(link.loss_10s * _SCALE["loss"])
    if observed is not None:
        values |= _route_flags(links, observed)
    if max(map(abs, values.values()), default=0) > _MAX_VALUE:
        return {key: min(max(value, -_MAX_VALUE), _MAX_VALUE) for key, value in values.items()}
    return values


def response_key(check_id: str) -> str:
    """A check's response time is stored in the unit of a round trip."""
    return f"rtt:{check_id}"


def response_values(response_s: Mapping[str, float]) -> dict[str, int]:
    return {response_key(key): min(round(each * _SCALE["rtt"]), _MAX_VALUE) for key, each in response_s.items()}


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
