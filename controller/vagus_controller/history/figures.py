"""What of a report is kept for charts: figures by key, as whole numbers.

A key is a name of `METRICS`, for what a machine has several of with what it is about: "load", "disk_used:/",
"rtt:PEER:PATH". A figure is its value times the metric's scale, so that most take one or two bytes on disk. What a
machine lacks has no key: absent is not zero.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Final

from vagus_protocol.messages import Link, Observed, Relay, Report
from vagus_protocol.metrics import METRICS

LINK_METRICS: Final = ("rtt", "jitter", "loss")
ROUTE_METRICS: Final = ("direct", "relayed", "backup")

# What fits into four bytes, both ways.
_MOST: Final = 2**31 - 1
# Of disks, devices and names: a stranger's report may hold thousands.
_MOST_OF_A_KIND: Final = 16
_MOST_LINKS: Final = 500
_LONGEST_NAME: Final = 100


def figures(report: Report, observed: Observed | None) -> dict[str, int]:
    """The figures of a node's report, and of what its kernel does."""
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
    """The value that a figure, or a mean of figures, stands for."""
    return round(figure) / METRICS[key.partition(":")[0]].unit.scale


def _whole(key: str, value: float) -> int:
    number = round(value * METRICS[key.partition(":")[0]].unit.scale)
    return number if -_MOST <= number <= _MOST else (_MOST if number > 0 else -_MOST)


def _routes(links: tuple[Link, ...], observed: Observed) -> dict[str, float | None]:
    """Which way traffic goes to each peer. Where that is not known (Tailscale tells of no idle peer), none of the three
    counts, so that their sum says for how much of the time it is."""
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
