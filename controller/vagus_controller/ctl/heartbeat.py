"""`vagusctl heartbeat`, which configures and tests the heartbeat to an outside monitor."""

from __future__ import annotations

from typing import Annotated, Final

import typer
from rich.console import Console

from vagus_controller.ctl import tables
from vagus_controller.ctl.accounts import read_secret
from vagus_controller.ctl.client import CtlError, decode
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.invocation import adapt_hints
from vagus_controller.ctl.output import Json, api_client, parse_duration, show
from vagus_controller.models.views import HeartbeatView

_STATE_NOTES: Final = {
    "off": "no heartbeat is set",
    "withheld": "the controller is not connected to its MQTT broker, or has lost its channels",
}

heartbeat = typer.Typer()


@heartbeat.callback(invoke_without_command=True)
def heartbeat_show(context: typer.Context, json: Json = False) -> None:
    """Manage the heartbeat to an outside monitor.

    The monitor alerts you when the controller itself fails. Without a command, this shows the last result.
    """
    if context.invoked_subcommand is None:
        show(json, api_client(context).request("GET", "/heartbeat"), HeartbeatView, _print_heartbeat)


@heartbeat.command("set")
def heartbeat_set(
    context: typer.Context,
    every: Annotated[
        str | None, typer.Option("--every", metavar="DURATION", help="Interval, such as 30s or 5m.")
    ] = None,
) -> None:
    """Set the heartbeat's URL.

    The command asks for the URL, or reads it from standard input. An empty line keeps the current URL.
    """
    body: dict[str, object] = {} if every is None else {"interval_s": parse_duration(every, "--every")}
    if url := read_secret("URL"):
        body["url"] = url
    api_client(context).request("PUT", "/heartbeat", body)
    typer.echo(adapt_hints("heartbeat set; test it with: sudo vagusctl heartbeat test"))


@heartbeat.command("remove")
def heartbeat_remove(context: typer.Context) -> None:
    """Stop sending heartbeats."""
    api_client(context).request("DELETE", "/heartbeat")
    typer.echo("heartbeat removed")


@heartbeat.command("test")
def heartbeat_test(context: typer.Context) -> None:
    """Send a heartbeat and wait for the result."""
    view = decode(api_client(context).request("POST", "/heartbeat/test"), HeartbeatView)
    if view.state != "works":
        raise CtlError(f"not delivered: {_STATE_NOTES.get(view.state, view.failure)}")
    typer.echo("heartbeat delivered")


def _print_heartbeat(console: Console, view: HeartbeatView) -> None:
    columns = (
        TableColumn("state"),
        TableColumn("every"),
        TableColumn("last (UTC)"),
        TableColumn("set in", 1),
        TableColumn("note", wraps=True),
    )
    row = (
        view.state,
        tables.duration(view.interval_s),
        "never" if view.last_sent_at is None else tables.format_time(view.last_sent_at),
        "settings file" if view.in_file else "page or vagusctl",
        _STATE_NOTES.get(view.state, view.failure),
    )
    tables.table(
        console,
        columns,
        [] if view.state == "off" else [row],
        "No heartbeat is set. To set one, run `sudo vagusctl heartbeat set`.",
    )
