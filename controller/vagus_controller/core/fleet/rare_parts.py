"""Handles the parts that only some of a node's reports have: its usage, its upkeep and its late samples."""

from __future__ import annotations

from math import ceil
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_protocol.messages import MAX_SPAN_S, LateBatch, Report, Usage

# At most this many measurements wait for the history. The oldest are dropped first.
MAX_ARRIVALS: Final = 2000
# Each node may send one batch of late samples every 10 s in a fleet of 50, every 20 s in a fleet of 100, and so on.
_LATE_INTERVAL_S, _LATE_NODES = 10.0, 50


class Measurement(NamedTuple):
    """A measurement for the history, and the monotonic time at which it arrived."""

    node: str
    at: float
    data: Usage | LateBatch


def late_interval_s(nodes: int) -> float:
    return _LATE_INTERVAL_S * max(ceil(nodes / _LATE_NODES), 1)


def completed(report: Report, previous: Report | None, elapsed_s: float) -> Report:
    """Return the report without its late samples, and with the parts of the `previous` one that still hold."""
    if previous is None or previous.session != report.session:
        return report if report.late is None else replace(report, late=None)
    usage = report.usage
    if usage is None and previous.usage is not None and previous.usage.age_s + elapsed_s < MAX_SPAN_S:
        usage = replace(previous.usage, age_s=previous.usage.age_s + elapsed_s)
    return replace(report, usage=usage, upkeep=report.upkeep or previous.upkeep, late=None)
