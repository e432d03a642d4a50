"""Shortens the lists of a large fleet: only what is wrong gets a row, and the rest is counted by site."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Annotated, Final

import typer
from rich.console import Console

from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.output import UNLIMITED_WIDTH
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.ratings import node_label
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.tables import table
from vagus_controller.models.names import same_name
from vagus_controller.models.phrases import count, join_limited
from vagus_controller.models.records import Severity, rank, worst
from vagus_controller.models.views import NodeView

# A fleet of up to this many nodes is listed in full. It equals `mesh.SMALL_FLEET_NODES`, which vagusctl cannot import.
SMALL_FLEET_NODES: Final = 20
# The most rows of a shortened list.
MAX_ROWS: Final = 10
_MAX_SITES: Final = 30
_NO_SITE: Final = "(no site)"

ListAll = Annotated[bool, typer.Option("--all", help="List everything, even in a large fleet.")]
OnlySite = Annotated[str | None, typer.Option("--site", metavar="SITE", help="List only this site.")]


def should_shorten(console: Console, nodes: int) -> bool:
    """A pipe or a file always gets the whole list, because a script may search it."""
    return nodes > SMALL_FLEET_NODES and console.width < UNLIMITED_WIDTH


def check_site_option(site: str | None, *, json: bool) -> None:
    if json and site is not None:
        raise CtlError("--json always prints the whole fleet: leave out --site", 2)


def at_site(nodes: Sequence[NodeView], site: str) -> list[NodeView]:
    """Return the site's nodes. Raise `CtlError` if it has none."""
    if found := [node for node in nodes if same_name(node.site, site)]:
        return found
    known = join_limited(sorted({node.site for node in nodes if node.site}), _MAX_SITES) or "none"
    raise CtlError(f"--site: no node is at the site '{site}'; the sites are: {known}", 2)


def print_sites(console: Console, nodes: Sequence[NodeView]) -> None:
    """Print a row for each site with a problem, and one paragraph for the healthy sites."""
    sites: defaultdict[str, list[NodeView]] = defaultdict(list)
    for node in sorted(nodes, key=lambda node: (-rank(node.severity), node.site)):
        sites[node.site or _NO_SITE].append(node)
    rows, healthy = [], []
    for site, members in sites.items():
        if troubled := [node for node in members if node.severity is not Severity.OK]:
            name = text(site, worst(node.severity for node in troubled))
            labels = join_limited(dict.fromkeys(map(node_label, troubled)), 2)
            rows.append((name, str(len(members) - len(troubled)), str(len(troubled)), labels))
        else:
            healthy.append(f"{site} ({len(members)})")
    columns = (TableColumn("site"), TableColumn("healthy"), TableColumn("affected"), TableColumn("by", wraps=True))
    table(console, columns, rows[:MAX_ROWS], "")
    if len(rows) > MAX_ROWS:
        print_wrapped(console, f"Also affected: {join_limited((row[0].plain for row in rows[MAX_ROWS:]), _MAX_SITES)}.")
    if rows and healthy:
        console.print()
    if healthy:
        print_wrapped(console, f"{count(len(healthy), 'healthy site')}: {join_limited(healthy, _MAX_SITES)}.")
