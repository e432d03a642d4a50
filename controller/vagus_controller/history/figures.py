"""Extracts the values for charts from a report, as integers by key.

A key is a name from `METRICS`, followed by the device or link if a machine has several: "load", "disk_used:/",
"rtt:PEER:PATH". Each value is multiplied by the metric's scale and rounded, so that most take one or two bytes on disk.
A metric that the machine lacks has no key, because absent is not the same as zero.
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
_MOST: Final = 2**31 - 1
# Limits on devices, links and name length, because an untrusted report may list thousands.
_MOST_OF_A_KIND: Final = 16
_MOST_LINKS: Final = 500
_LONGEST_NAME: Final = 100


def figures(report: Report, observed: Observed | None) -> dict[str, int]:
    """Return the scaled values from a node's report and from the routes that its kernel uses."""
    values: dict[str, float | None] = {}
    for name, metric in METRICS.items():
        value = metric.source(report) if metric.source else None
        if isinstance(value, Mapping):
            values |= {f"{name}:{of[:_LONGEST_NAME]}": each for of, each in islice(value.items(), _MOST_OF_A_KIND)}
        else:
            values[name] = value
    for link in report.links[:_MOST_LINKS]:
        which = f"{link.peer}:{link.path}"
        values["rtt:" + which] = link.rtt_s
        values["jitter:" + which] = link.jitter_s
        values["loss:" + which] = link.loss_10s
    if observed is not None:
        values |= _routes(report.links[:_MOST_LINKS], observed)
    return {key: _whole(key, value) for key, value in values.items() if value is not None}


def value_of(key: str, figure: float) -> float:
    """Convert a stored integer, or a mean of several, back to the metric's unit."""
    return round(figure) / METRICS[key.partition(":")[0]].unit.scale


def _whole(key: str, value: float) -> int:
    number = round(value * METRICS[key.partition(":")[0]].unit.scale)
    return number if -_MOST <= number <= _MOST else (_MOST if number > 0 else -_MOST)


def _routes(links: tuple[Link, ...], observed: Observed) -> dict[str, float | None]:
    """Return flags for how traffic reaches each peer: direct, relayed or over a backup.

    If the route is unknown (Tailscale does not report it for idle peers), all three are 0. Their sum is therefore the
    fraction of time for which the route is known.
    """
    values: dict[str, float | None] = {}
    paths: dict[str, list[Link]] = {}
    for link in links:
        paths.setdefault(link.peer, []).append(link)
    for peer, its_links in paths.items():
        used = observed.paths.get(peer)
        if used is None:
            continue
        way = next((_way(link, link is its_links[0]) for link in its_links if link.path == used), "")
        values |= {f"{each}:{peer}": each == way for each in ROUTE_METRICS}
    return values


def _way(link: Link, first: bool) -> str:
    if not first or link.relay is Relay.RIDING_BACKUP:
        return "backup"
    if link.relay in (Relay.DERP, Relay.PEER_RELAY):
        return "relayed"
    return "" if link.relay is Relay.IDLE else "direct"
