"""Lists a node's systemd timers."""

from __future__ import annotations

from collections.abc import Sequence

from rich.console import Console

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.tables import ABSENT, duration, format_time, table
from vagus_controller.models.timer_text import RUN_RESULTS, TIMER_STATES
from vagus_controller.models.views import NodeView
from vagus_protocol.messages import Timer


def print_timers(console: Console, node: NodeView, timers: Sequence[Timer], *, verbose: bool) -> None:
    """Leave out the timers of packages, unless they are required or `verbose` is set."""
    shown = [each for each in timers if verbose or not each.is_packaged or {each.name, each.unit} & {*node.required}]
    if shown and not node.stale:
        console.print()
        columns = (
            *(TableColumn("timer", wraps=True), TableColumn("last run (UTC)"), TableColumn("result")),
            *(TableColumn("length", 1), TableColumn("next run", wraps=True)),
        )
        table(console, columns, map(_row, shown), "")


def _row(timer: Timer) -> tuple[str, ...]:
    upcoming = TIMER_STATES.get(timer.state, ABSENT if timer.next_at is None else format_time(timer.next_at))
    if (run := timer.last) is None:
        return timer.name, ABSENT, ABSENT, ABSENT, upcoming
    return timer.name, format_time(run.at), RUN_RESULTS.get(run.result, ABSENT), duration(run.length_s), upcoming
