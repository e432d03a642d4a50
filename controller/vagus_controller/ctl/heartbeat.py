"""`vagusctl heartbeat`, which configures and tests the heartbeat to an outside monitor."""

from __future__ import annotations

from typing import Annotated, Final

import typer
from rich.console import Console

from vagus_controller.ctl import tables
from vagus_controller.ctl.accounts import secret_line
from vagus_controller.ctl.client import Client, CtlError, decode
from vagus_controller.ctl.grid import Column
from vagus_controller.ctl.output import Json, seconds_of, show
from vagus_controller.models.views import HeartbeatView

_NOTES: Final = {
    "off": "no heartbeat; add one with `vagusctl heartbeat set`",
    "withheld": "the controller is not connected to its MQTT broker",
}

heartbeat = typer.Typer(rich_markup_mode=None, context_settings={"help_option_names": ["-h", "--help"]})


@heartbeat.callback(invoke_without_command=True)
def heartbeat_show(context: typer.Context, json: Json = False) -> None:
    """Manage the heartbeat to an outside monitor.

    Without a subcommand, shows the last result.
    """
    if context.invoked_subcommand is None:
        show(json, _client(context).ask("GET", "/heartbeat"), HeartbeatView, _table)


@heartbeat.command("set")
def heartbeat_set(
    context: typer.Context,
    every: Annotated[
        str | None, typer.Option("--every", metavar="DURATION", help="Interval, such as 30s or 5m.")
    ] = None,
) -> None:
    """Set the heartbeat's URL.

    It is prompted for, or read from standard input. An empty line keeps the current URL.
    """
    body: dict[str, object] = {} if every is None else {"interval_s": seconds_of(every, "--every")}
    if url := secret_line("URL"):
        body["url"] = url
    _client(context).ask("PUT", "/heartbeat", body)
    typer.echo("heartbeat set; test it with: vagusctl heartbeat test")


@heartbeat.command("remove")
def heartbeat_remove(context: typer.Context) -> None:
    """Stop sending heartbeats."""
    _client(context).ask("DELETE", "/heartbeat")
    typer.echo("heartbeat removed")


@heartbeat.command("test")
def heartbeat_test(context: typer.Context) -> None:
    """Send a heartbeat and wait for the result."""
    found = decode(_client(context).ask("POST", "/heartbeat/test"), HeartbeatView)
    if found.state != "works":
        raise CtlError(f"not delivered: {_NOTES.get(found.state, found.failure)}")
    typer.echo("heartbeat delivered")


def _client(context: typer.Context) -> Client:
    client: Client = context.find_root().obj.client()
    return client


def _table(console: Console, found: HeartbeatView) -> None:
    columns = (Column("state"), Column("every"), Column("last (UTC)"), Column("set in", 1), Column("note", wraps=True))
    row = (
        found.state,
        tables.duration(found.interval_s),
        "never" if found.last_sent_at is None else tables.moment(found.last_sent_at),
        "settings file" if found.in_file else "page or vagusctl",
        _NOTES.get(found.state, found.failure),
    )
    tables.table(console, columns, [] if found.state == "off" else [row], _NOTES["off"])
