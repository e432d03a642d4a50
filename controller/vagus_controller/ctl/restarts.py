"""Follows a restart of tailscaled until its result is known, and prints the result."""

from __future__ import annotations

import time
from typing import Final

import msgspec
import typer

from vagus_controller.ctl.client import EXIT_FAILED, ApiClient, CtlError, decode
from vagus_controller.ctl.output import new_console
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.models.records import RestartView
from vagus_protocol.messages import RestartState

# Seconds between two requests for the restart's state.
_POLL_S: Final = 1.0


def follow(client: ApiClient, restart: RestartView, *, json: bool) -> None:
    """Print each state of the restart, or only the last one as JSON. Exit with status 1 unless the restart helped."""
    console, printed = new_console(), ""
    while True:
        if not json and restart.state != printed:
            print_wrapped(console, f"{restart.text} {restart.advice}".rstrip())
            printed = restart.state
        if restart.finished:
            break
        time.sleep(_POLL_S)
        restart = _refresh(client, restart)
    if json:
        typer.echo(msgspec.json.encode(restart).decode())
    if restart.state != RestartState.HELPED:
        raise typer.Exit(EXIT_FAILED)


def _refresh(client: ApiClient, restart: RestartView) -> RestartView:
    where = f"The restart may still happen: see `sudo vagusctl events {restart.node}`"
    try:
        recent = decode(client.request("GET", "/restarts"), tuple[RestartView, ...])
    except CtlError as error:
        raise CtlError(f"{error}. {where}", error.code) from None
    for each in recent:
        if each.id == restart.id:
            return each
    raise CtlError(f"the controller no longer knows the order. {where}")
