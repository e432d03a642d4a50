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

from vagus_protocol.messages import Link, Observed, Relay, Report
from vagus_protocol.metrics import METRICS

LINK_METRICS: Final = ("rtt", "jitter", "loss")
ROUTE_METRICS: Final = ("direct", "relayed", "backup")

# The largest magnitude that fits in a signed 32-bit integer.
_MAX_VALUE: Final = 2**31 - 1
# A report is untrusted input and could list thousands of devices or links. Limit their number, and the length of device
# names.
_MAX_DEVICES: Final = 16
_MAX_LINKS: Final = 500
_MAX_NAME_LENGTH: Final = 100


def scaled_values(report: Report, observed: Observed | None) -> dict[str, int]:
    """Return a node's current chart values by key. Each value is multiplied by its metric's `unit.scale` and rounded.

    The metrics come from `report`. `observed` adds which path the node's traffic takes to each peer.
    """
    values: dict[str, float | None] = {}
    for name, metric in METRICS.items():
        value = metric.source(report) if metric.source else None
        if isinstance(value, Mapping):
            values |= {
                f"{name}:{device[:_MAX_NAME_LENGTH]}": reading
                for device, reading in islice(value.items(), _MAX_DEVICES)
            }
        else:
            values[name] = value
    for link in report.links[:_MAX_LINKS]:
        link_key = f"{link.peer}:{link.path}"
        values["rtt:" + link_key] = link.rtt_s
        values["jitter:" + link_key] = link.jitter_s
        values["loss:" + link_key] = link.loss_10s
    if observed is not None:
        values |= _route_flags(report.links[:_MAX_LINKS], observed)
    return {key: _scale(key, value) for key, value in values.items() if value is not None}


def unscale(key: str, figure: float) -> float:
    """Convert a stored integer back to the metric's unit. `figure` may also be the mean of several stored integers."""
    return round(figure) / METRICS[key.partition(":")[0]].unit.scale


def _scale(key: str, value: float) -> int:
    number = round(value * METRICS[key.partition(":")[0]].unit.scale)
    return number if -_MAX_VALUE <= number <= _MAX_VALUE else (_MAX_VALUE if number > 0 else -_MAX_VALUE)


def _route_flags(links: tuple[Link, ...], observed: Observed) -> dict[str, float | None]:
    """Return three flags per peer: "direct", "relayed" and "backup". The flag for the route in use is 1.

    Tailscale does not report the route to an idle peer. All three flags are then 0. Over time, the three averages
    therefore add up to the fraction of time for which the route was known.
    """
    values: dict[str, float | None] = {}
    paths: dict[str, list[Link]] = {}
    for link in links:
        paths.setdefault(link.peer, []).append(link)
    for peer, peer_links in paths.items():
        used = observed.paths.get(peer)
        if used is None:
            continue
        kind = next((_route_kind(link, link is peer_links[0]) for link in peer_links if link.path == used), "")
        values |= {f"{metric}:{peer}": metric == kind for metric in ROUTE_METRICS}
    return values


def _route_kind(link: Link, is_primary: bool) -> str:
    if not is_primary or link.relay is Relay.RIDING_BACKUP:
        return "backup"
    if link.relay in (Relay.DERP, Relay.PEER_RELAY):
        return "relayed"
    return "" if link.relay is Relay.IDLE else "direct"
