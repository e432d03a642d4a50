"""Builds the table of a node's workloads."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import astuple, replace

from vagus_controller.core.state import ControllerState
from vagus_controller.models.usage import NodeUsage, WorkloadUsage
from vagus_protocol.messages import MAX_USAGE_ROWS, Usage, Workload
from vagus_protocol.workloads import kind_and_name, largest

# The figures of a `UsageRow`, by the workload's name. The whole machine has the name `TOTAL`.
Rates = Mapping[str, tuple[float | None, ...]]
TOTAL: Final = ""
REST: Final = "the rest"
DAY_S: Final = 86_400
_UNKNOWN: Final = (None,) * 4
# A workload that does not run any more is listed for its writes if they reach this many bytes a day.
_MIN_DAILY_BYTES, _MAX_WRITERS = 1e6, 20


class Stretch(NamedTuple):
    """The mean rates between two Unix times, of which `measured_s` seconds were measured."""

    since: float
    until: float
    measured_s: float
    rates: Rates


def stretch_of(usage: Usage, reported_at: float) -> Stretch:
    rates = {row.name: astuple(row)[1:] for row in usage.workloads} | {TOTAL: astuple(usage.total)[1:]}
    return Stretch(reported_at - usage.age_s - usage.span_s, reported_at - usage.age_s, usage.span_s, rates)


def current_usage(state: ControllerState, node: str, now: float) -> Usage | None:
    """Return the node's latest measurement with its present age, unless the node has stopped reporting."""
    seen = state.machines.last_seen(node)
    if seen is None or (usage := seen.report.usage) is None or not seen.trends.is_current(now):
        return None
    return replace(usage, age_s=usage.age_s + now - seen.now)


def with_figures(listed: tuple[Workload, ...] | None, usage: Usage | None) -> tuple[Workload, ...] | None:
    rows = {row.name: row for row in usage.workloads} if usage is not None else {}
    return listed and tuple(
        replace(each, cpu=row.cpu, memory_bytes=row.memory_bytes) if (row := rows.get(each.name)) else each
        for each in listed
    )


def rest_of(rates: Rates) -> tuple[float | None, ...]:
    """Return what the machine has used beyond its workloads. Shared caches can make their memory exceed the total."""
    others = [figures for name, figures in rates.items() if name != TOTAL]
    return tuple(
        None if total is None else max(total - sum(figures[index] or 0 for figures in others), 0)
        for index, total in enumerate(rates.get(TOTAL, _UNKNOWN))
    )


def usage_table(node: str, then: Stretch, day: Stretch) -> NodeUsage:
    if not then.rates:
        return NodeUsage(node=node, since=then.since, until=then.until)
    running = largest({name: figures for name, figures in then.rates.items() if name != TOTAL}, MAX_USAGE_ROWS)
    daily = {name: (rates[2],) for name, rates in day.rates.items() if (rates[2] or 0) * DAY_S >= _MIN_DAILY_BYTES}
    writers = largest(daily, _MAX_WRITERS)
    then = then._replace(rates={TOTAL: then.rates.get(TOTAL, _UNKNOWN)} | {name: then.rates[name] for name in running})
    names = {*running, *writers} - {TOTAL}
    rows = [_row(*kind_and_name(name), then.rates.get(name, _UNKNOWN), day.rates.get(name, _UNKNOWN)) for name in names]
    rows.sort(key=lambda row: (-(row.cpu or 0), -(row.memory_bytes or 0), row.name, row.kind))
    listed = {name: figures for name, figures in day.rates.items() if name in names or name == TOTAL}
    return NodeUsage(
        node=node,
        since=then.since,
        until=then.until,
        day_s=day.measured_s,
        total=_row("total", "total", then.rates.get(TOTAL, _UNKNOWN), day.rates.get(TOTAL, _UNKNOWN)),
        workloads=(*rows, _row("rest", REST, rest_of(then.rates), rest_of(listed))),
    )


def _row(kind: str, name: str, then: tuple[float | None, ...], day: tuple[float | None, ...]) -> WorkloadUsage:
    def whole(value: float | None, factor: int = 1) -> int | None:
        return None if value is None else round(value * factor)

    return WorkloadUsage(
        name=name,
        kind=kind,
        cpu=then[0] and round(then[0], 4),
        memory_bytes=whole(then[1]),
        written_bps=whole(then[2]),
        daily_written_bytes=whole(day[2], DAY_S),
        daily_card_bytes=whole(day[3], DAY_S),
    )
