"""The columns of `vagusctl nodes` and of the nodes section of `vagusctl watch`.

To add a column, add an entry to `COLUMNS`. The node's name always comes first and its notes last.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from rich.cells import cell_len, set_cell_size
from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import explain, hint, print_wrapped, verb
from vagus_controller.ctl.ratings import (
    current_system,
    health_caveat,
    node_label,
    state_label,
)
from vagus_controller.ctl.site_summary import MAX_ROWS, at_site, print_sites, should_shorten
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.tables import ABSENT, duration, percent, print_relays, table
from vagus_controller.ctl.upkeep import reboot_cell, updates_cell
from vagus_controller.models.phrases import count, join_names, limit_lines
from vagus_controller.models.records import Severity, rank
from vagus_controller.models.views import NodeView
from vagus_protocol.messages import System
from vagus_protocol.metrics import SENSORS, Sensor, memory_used

Cell = Text | str

# The notes name this many faults of a machine. `vagusctl why` lists them all.
_MAX_FAULTS: Final = 3
# One long label must not push the other columns out of a terminal.
_MAX_LABEL_WIDTH: Final = 24


class NodeColumn(NamedTuple):
    """A column of the node tables.

    The column appears in `vagusctl nodes` if `drop_order` is set. In a narrow terminal, the column with the highest
    `drop_order` is dropped first. A column with `drop_order` 0 is never dropped. A column is left out if no
    node has a value for it.

    The column appears in `vagusctl watch` if `watch_width` is set and the terminal is at least `watch_from` characters
    wide. If `with_symbol` is true, each cell in `vagusctl watch` starts with the symbol for the node's severity.
    """

    title: str
    cell: Callable[[NodeView], Cell]
    drop_order: int | None = None
    watch_width: int | None = None
    watch_from: int = 0
    with_symbol: bool = False

    def is_used_by(self, nodes: Sequence[NodeView]) -> bool:
        return any(str(self.cell(node)) not in (ABSENT, "") for node in nodes)


def _figure(render: Callable[[NodeView, System], Cell]) -> Callable[[NodeView], Cell]:
    """Return a cell renderer for one system metric. The cell shows a dash if the node has no current metrics."""
    return lambda node: ABSENT if (system := current_system(node)) is None else render(node, system)


def _liveness(node: NodeView) -> Cell:
    return text(state_label(node.liveness.state), node.severity)


def _condition(node: NodeView) -> Cell:
    severity = node.severity
    return text(state_label(node.liveness.state) if severity is Severity.OK else node_label(node), severity)


def _load(node: NodeView, system: System) -> Cell:
    return text(f"{system.load1:.1f}/{system.cores}", node.load.severity)


def _load_per_core(node: NodeView, system: System) -> Cell:
    is_high = node.load.severity in (Severity.WARNING, Severity.CRITICAL)
    return text(f"{system.load1 / system.cores:.2f}", node.load.severity if is_high else None)


def _pressure(_node: NodeView, system: System) -> Cell:
    kinds = (system.psi_cpu, system.psi_io, system.psi_memory)
    shares = (ABSENT if pressure is None else f"{pressure.some * 100:.0f}%" for pressure in kinds)
    return "/".join(shares) if any(kinds) else ABSENT


def _short_label(node: NodeView) -> str:
    label = node.display_name
    return label if cell_len(label) <= _MAX_LABEL_WIDTH else set_cell_size(label, _MAX_LABEL_WIDTH - 3) + "..."


def _marked(value: str, *, too_high: bool) -> Cell:
    return text(f"{value}!", Severity.WARNING) if too_high and value != ABSENT else value


def _memory(node: NodeView, system: System) -> Cell:
    return _marked(percent(memory_used(system)), too_high=node.low_memory)


def _disk(node: NodeView, system: System) -> Cell:
    return _marked(percent(max((disk.used for disk in system.disks), default=None)), too_high=node.full_disk)


def _temperature(node: NodeView, system: System) -> Cell:
    return _marked(ABSENT if system.temperature_c is None else f"{system.temperature_c:.0f} °C", too_high=node.hot)


def _sensor_column(sensor: Sensor) -> NodeColumn:
    def reading(_node: NodeView, system: System) -> Cell:
        return sensor.show(system.sensors[sensor.name]) if sensor.name in system.sensors else ABSENT

    return NodeColumn(sensor.name.replace("_", " "), _figure(reading), drop_order=6)


COLUMNS: Final = (
    NodeColumn("label", _short_label, drop_order=1),
    NodeColumn("site", lambda node: node.site, drop_order=2, watch_width=12, watch_from=110),
    NodeColumn("state", _liveness, drop_order=0),
    NodeColumn("state", _condition, watch_width=13, with_symbol=True),
    NodeColumn("kind", lambda node: "frugal" if node.frugal else "monitored" if node.monitored else "", drop_order=2),
    NodeColumn("last seen", lambda node: duration(node.report_age_s), drop_order=1),
    NodeColumn("load/cores", _figure(_load), drop_order=0),
    NodeColumn("per core", _figure(_load_per_core), watch_width=8, watch_from=43),
    NodeColumn("cpu/io/mem", _figure(_pressure), watch_width=11, watch_from=65),
    NodeColumn("memory", _figure(_memory), drop_order=3, watch_width=6, watch_from=100),
    NodeColumn("disk", _figure(_disk), drop_order=4, watch_width=6, watch_from=100),
    NodeColumn("temp", _figure(_temperature), drop_order=5, watch_width=6, watch_from=53),
    *map(_sensor_column, SENSORS),
    NodeColumn("updates", updates_cell, drop_order=6),
    NodeColumn("reboot", reboot_cell, drop_order=6),
    NodeColumn("version", lambda node: node.version, drop_order=7),
)


def describe_problems(node: NodeView) -> list[str]:
    """Return a sentence for each of the node's problems, including drift (unexpected changes to its routing).

    A problem that was found in outdated metrics is prefixed with "last known".
    """
    titles = [fault.title for fault in node.health]
    notes = [
        f"last known: {verdict.reason}" if node.stale and verdict is not node.liveness else verdict.reason
        for verdict in node.verdicts
        if verdict.severity is not Severity.OK and not (titles and verdict is node.machine)
    ]
    notes += [f"probably replaced by {node.successor}"] if node.successor else []
    titles += [fault.title for fault in node.dormant_faults]
    titles += [f"ignored: {fault.title}" for fault in node.ignored_faults]
    return [*notes, *limit_lines(titles, _MAX_FAULTS), *(f"drift: {item}" for item in node.drift)]


def print_nodes(console: Console, nodes: Sequence[NodeView], *, every: bool = False, site: str | None = None) -> None:
    """Print which nodes need attention, the table of the nodes, and the traffic that they relay.

    A large fleet is summarised by site, unless `every` or `site` is set.
    """
    if not nodes:
        print_wrapped(console, "No node has reported yet. To add one, run `sudo vagusctl nodes add NAME`.")
        return
    nodes = nodes if site is None else at_site(nodes, site)
    _print_summary(console, nodes)
    console.print()
    if should_shorten(console, len(nodes)):
        nodes = sorted(nodes, key=lambda node: -rank(node.severity))
        if not every and site is None:
            _print_large_fleet(console, nodes)
            return
    _print_table(console, nodes)
    print_relays(console, nodes)
    if 0 < sum(node.monitored for node in nodes) < len(nodes) or any(node.frugal for node in nodes):
        console.print()
        print_wrapped(
            console, "Monitored nodes have no backup. To change one, run `sudo vagusctl nodes failover on NAME`."
        )


def _print_large_fleet(console: Console, worst_first: Sequence[NodeView]) -> None:
    if troubled := [node for node in worst_first if node.severity is not Severity.OK]:
        # Show one node with each condition first, so that forty nodes with the same fault hide no other fault.
        examples = {node_label(node): node.name for node in reversed(troubled)}.values()
        names = list(dict.fromkeys([*examples, *(node.name for node in troubled)]))[:MAX_ROWS]
        _print_table(console, [node for node in troubled if node.name in names])
        if hidden := len(troubled) - len(names):
            print_wrapped(console, f"{count(hidden, 'more node')} {verb(hidden, 'is', 'are')} affected.")
        console.print()
    print_sites(console, worst_first)
    print_relays(console, worst_first)
    hint(console, "To list more, run `sudo vagusctl nodes --site SITE` or `sudo vagusctl nodes --all`.")


def _print_table(console: Console, nodes: Sequence[NodeView]) -> None:
    columns = [column for column in COLUMNS if column.drop_order is not None and column.is_used_by(nodes)]
    headings = (
        TableColumn("node"),
        *(TableColumn(column.title, column.drop_order or 0) for column in columns),
        TableColumn("note", wraps=True),
    )
    rows = ((node.name, *(column.cell(node) for column in columns), _note(node)) for node in nodes)
    table(console, headings, rows, "")


def _print_summary(console: Console, nodes: Sequence[NodeView]) -> None:
    troubled = [node for node in nodes if rank(node.severity) > rank(Severity.INFO)]
    if not troubled:
        subject = "The only node is" if len(nodes) == 1 else f"All {len(nodes)} nodes that have reported are"
        print_wrapped(console, f"{subject} healthy{health_caveat(nodes)}.", Severity.OK)
        return
    troubled.sort(key=lambda node: -rank(node.severity))
    if all(node.liveness.state == "unknown" for node in troubled):
        share = "all" if len(troubled) == len(nodes) > 1 else f"{len(troubled)} of"
        headline = f"The state of {share} {count(len(nodes), 'node')} is unknown."
        explain(console, headline, troubled[0].severity, "To see why, run `sudo vagusctl status`.")
        return
    share = f"{len(troubled)} of {count(len(nodes), 'node')} {verb(len(troubled), 'has', 'have')}"
    explain(
        console,
        f"{share} a problem: {join_names(node.name for node in troubled)}.",
        troubled[0].severity,
        f"To see what to do, run `sudo vagusctl why {troubled[0].name}`.",
    )


def _note(node: NodeView) -> str:
    """Return the text of the "note" column, which lists the node's problems.

    The text starts with a short label for the node's condition. The label is left out if the node is healthy, or if the
    "state" column or the title of a fault already says the same.
    """
    label = node_label(node)
    is_shown = node.severity is Severity.OK or label == state_label(node.liveness.state)
    is_shown |= any(fault.severity is node.severity for fault in node.health)
    return "; ".join([*(() if is_shown else (label,)), *describe_problems(node)])
