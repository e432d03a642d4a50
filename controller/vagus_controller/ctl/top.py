"""`vagusctl top`, which lists what the containers, services and pods use."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated, Final

import typer
from rich.console import Console

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.tables import ABSENT, duration, format_time, table
from vagus_controller.models.phrases import count, join_limited, size
from vagus_controller.models.usage import NodeUsage, WorkloadUsage


class SortFigure(StrEnum):
    CPU = "cpu"
    MEMORY = "memory"
    WRITES = "writes"


Sort = Annotated[SortFigure, typer.Option("--sort", help="The figure to sort by: cpu, memory or writes.")]
_FIELDS: Final = {SortFigure.CPU: "cpu", SortFigure.MEMORY: "memory_bytes", SortFigure.WRITES: "daily_written_bytes"}
# A daily rate from a shorter time than this many seconds gets a remark.
_MOST_OF_A_DAY_S: Final = 20 * 3600


def print_top(console: Console, tables: Sequence[NodeUsage], sort: SortFigure, limit: int, *, is_past: bool) -> None:
    measured = [each for each in tables if each.total is not None]
    if not measured:
        why = (
            "The node was off or had not joined, or its history has expired."
            if is_past
            else "The first takes up to a minute."
        )
        print_wrapped(console, f"There is no measurement {'of that time' if is_past else 'now'}. {why}")
        return
    rows = [(each.node, row) for each in measured for row in each.workloads]
    rows.sort(key=lambda pair: -(getattr(pair[1], _FIELDS[sort]) or 0))
    shown = rows[:limit] + [(each.node, each.total) for each in measured if len(tables) == 1 and each.total]
    has_card = any(row.daily_card_bytes is not None for _, row in shown)
    columns = (
        TableColumn("workload"),
        *([TableColumn("node")] * (len(tables) > 1)),
        *(TableColumn("kind", 3), TableColumn("cores"), TableColumn("memory")),
        *(TableColumn("writes/s", 2), TableColumn("GB/day")),
        *([TableColumn("to SD card", 1)] * has_card),
    )
    if is_past:
        print_wrapped(console, f"From {format_time(measured[0].since)} to {format_time(measured[0].until)} UTC:")
    cells = ((row.name, *[node] * (len(tables) > 1), *_figures(row)[: 6 if has_card else 5]) for node, row in shown)
    table(console, columns, cells, "")
    notes = [f"Use --limit to see {count(len(rows) - limit, 'more workload')}."] if len(rows) > limit else []
    if (day_s := min(each.day_s for each in measured)) < _MOST_OF_A_DAY_S:
        notes.append(f"GB/day is estimated from {'as little as ' * (len(measured) > 1)}{duration(day_s)}.")
    if missing := [each.node for each in tables if each.total is None]:
        notes.append(f"There is no measurement of {join_limited(missing)}.")
    if notes:
        print_wrapped(console, " ".join(notes))


def _figures(row: WorkloadUsage) -> list[str]:
    return [
        "" if row.kind in ("rest", "total") else row.kind,
        ABSENT if row.cpu is None else f"{row.cpu:.3f}",
        *(ABSENT if value is None else size(value) for value in (row.memory_bytes, row.written_bps)),
        *(
            ABSENT if value is None else f"{value / 1e9:.2f}"
            for value in (row.daily_written_bytes, row.daily_card_bytes)
        ),
    ]
