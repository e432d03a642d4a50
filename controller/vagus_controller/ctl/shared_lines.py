"""`vagusctl nodes lines`, which creates, lists and revokes join lines for many machines."""

from __future__ import annotations

import sys
import time
from typing import Annotated
from urllib.parse import quote

import typer
from rich.console import Console

from vagus_controller.ctl.client import CtlError, decode
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.output import Json, api_client, parse_duration, show
from vagus_controller.ctl.tables import ABSENT, table
from vagus_controller.models.shared_lines import (
    DAY_S,
    DEFAULT_COUNT,
    DEFAULT_DAYS,
    MAX_COUNT,
    MAX_DAYS,
    CreatedLineView,
    SharedLineView,
)

lines = typer.Typer(invoke_without_command=True)

AllowUpgrades = Annotated[
    bool, typer.Option("--allow-upgrades", help="Allow remote upgrades. This gives the controller root on the node.")
]
Frugal = Annotated[
    bool, typer.Option("--frugal", help="Save data: only monitor the node, and do not check its connections to peers.")
]


def upgrade_permission(*, allow: bool) -> dict[str, bool]:
    """Tell the user what the option grants, and return its request field."""
    if allow and sys.stderr.isatty():
        typer.echo("This line lets the controller install releases as root on its machines.", err=True)
    return {"allow_upgrades": True} if allow else {}


@lines.callback()
def lines_list(context: typer.Context, json: Json = False) -> None:
    """List the join lines for many machines, or create or revoke one."""
    if context.invoked_subcommand is None:
        show(json, api_client(context).request("GET", "/join-lines"), tuple[SharedLineView, ...], _print_lines)


@lines.command("create")
def lines_create(
    context: typer.Context,
    count: Annotated[
        int, typer.Option("--count", metavar="N", min=1, max=MAX_COUNT, help="How many machines may join.")
    ] = DEFAULT_COUNT,
    expires: Annotated[
        str, typer.Option("--expires", metavar="DURATION", help=f"Lifetime, at most {MAX_DAYS}d.")
    ] = f"{DEFAULT_DAYS}d",
    site: Annotated[str, typer.Option("--site", help="The location of these machines.")] = "",
    allow_upgrades: AllowUpgrades = False,
    frugal: Frugal = False,
    json: Json = False,
) -> None:
    """Print a join line for many machines, such as the copies of an SD card image.

    Each machine becomes a monitored node with its own name and keys. The line cannot be shown again.
    """
    lifetime_s = parse_duration(expires, "--expires")
    if not 0 < lifetime_s <= MAX_DAYS * DAY_S:
        raise CtlError(f"--expires: expected a duration from 1s to {MAX_DAYS}d", 2)
    body = {"count": count, "expires_in_s": lifetime_s, "site": site, **upgrade_permission(allow=allow_upgrades)}
    data = api_client(context).request("POST", "/join-lines", body | ({"frugal": True} if frugal else {}))
    typer.echo(data.decode() if json else decode(data, CreatedLineView).line)


@lines.command("revoke")
def lines_revoke(
    context: typer.Context,
    line_id: Annotated[str, typer.Argument(metavar="ID", help="The line's ID, from `nodes lines`.")],
) -> None:
    """Revoke a join line for many machines. The nodes that it has added stay."""
    if not line_id.isalnum():
        raise CtlError("ID: expected the ID of a line, as `sudo vagusctl nodes lines` shows it", 2)
    api_client(context).request("DELETE", f"/join-lines/{quote(line_id)}")
    typer.echo(f"line {line_id} revoked")


def _print_lines(console: Console, views: tuple[SharedLineView, ...]) -> None:
    columns = (*map(TableColumn, ("id", "state", "used", "expires")), TableColumn("site", 1), TableColumn("by", 2))
    rows = [
        (
            *(line.id, line.state.replace("-", " "), f"{len(line.nodes)} of {line.count}"),
            *(time.strftime("%Y-%m-%d %H:%M", time.localtime(line.ends_at)), line.site or ABSENT, line.who),
        )
        for line in views
    ]
    table(
        console, columns, rows, "There are no shared join lines. To create one, run `sudo vagusctl nodes lines create`."
    )
