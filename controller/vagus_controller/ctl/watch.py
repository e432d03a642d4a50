"""`vagusctl watch`, which shows the controller's event stream as a live screen or line by line."""

from __future__ import annotations

__lazy_modules__ = ["httpx2"]

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from queue import Empty, Queue
from typing import Final, TypeAlias

import typer
from httpx2 import ServerSentEvent
from msgspec.structs import replace
from rich.console import Console
from rich.live import Live

from vagus_controller.ctl import incident_tables, styles, tables
from vagus_controller.ctl.client import EXIT_FORBIDDEN, ApiClient, CtlError, decode
from vagus_controller.ctl.screen import draw
from vagus_controller.ctl.symbols import ASCII_SYMBOLS, UNICODE_SYMBOLS
from vagus_controller.ctl.watch_state import WatchState, apply_message
from vagus_controller.models.records import IncidentView, LedgerEntry
from vagus_controller.models.views import ACCOUNT_ACTIONS, EventEntry, FleetChange, FleetView, TimelineEntry

_RECONNECT_S: Final = (1.0, 2.0, 5.0, 10.0)
_MESSAGE_TYPES: Final[dict[str, type[FleetView | FleetChange]]] = {"fleet": FleetView, "change": FleetChange}
_INITIAL_ENTRIES: Final = 100
# The screen is redrawn every `_REDRAW_INTERVAL_S` seconds while new data arrives. Without new data, it is redrawn every
# `_AGE_REFRESH_S` seconds to update the displayed ages. The terminal's size is checked every `_POLL_INTERVAL_S`
# seconds.
_REDRAW_INTERVAL_S: Final = 0.5
_AGE_REFRESH_S: Final = 1.0
_POLL_INTERVAL_S: Final = 0.1
# The timeline is fetched this many seconds after an event, because the other events of a failover follow closely.
_TIMELINE_DELAY_S: Final = 1.0

_Update: TypeAlias = "ServerSentEvent | tuple[TimelineEntry, ...] | BaseException"


def stream_messages(client: ApiClient, last_id: str, *, has_connected: bool) -> Iterator[ServerSentEvent | CtlError]:
    """Yield the messages of the event stream. When the connection breaks, yield a `CtlError` and reconnect.

    Two errors are raised instead, because retrying is unlikely to help. Either the token is refused, or the controller
    has never answered, which suggests a wrong address. Set `has_connected` if the controller has answered an earlier
    request.
    """
    failures = 0
    while True:
        try:
            for message in client.stream(last_id):
                failures, last_id, has_connected = 0, message.id or last_id, True
                yield message
            failure = CtlError("the stream ended")
        except CtlError as error:
            if error.code == EXIT_FORBIDDEN or not has_connected:
                raise
            failure = error
        yield failure
        time.sleep(_RECONNECT_S[min(failures, len(_RECONNECT_S) - 1)])
        failures += 1


# --- line-by-line output ---------------------------------------------------------------------------------------------


def watch_lines(client: ApiClient, console: Console, *, json: bool) -> None:
    summary, error_reported = "", False
    for message in stream_messages(client, "", has_connected=False):
        if isinstance(message, CtlError):
            if not error_reported:
                typer.echo(f"vagusctl: {styles.text(str(message)).plain}; trying again", err=True)
            error_reported = True
            continue
        error_reported = False
        if json:
            typer.echo(f'{{"topic":"{message.event}","data":{message.data}}}')
        elif message.event in ("fleet", "change"):
            is_snapshot = message.event == "fleet"
            fleet = decode(message.data, FleetView) if is_snapshot else decode(message.data, FleetChange).head
            if fleet.summary != summary:
                console.print(tables.fleet_line(fleet))
            summary = fleet.summary
        elif message.event == "event":
            console.print(tables.event_line(decode(message.data, EventEntry)))
        elif message.event == "incident":
            console.print(incident_tables.incident_line(decode(message.data, IncidentView)))
        elif message.event == "ledger":
            console.print(tables.ledger_line(decode(message.data, LedgerEntry)))


# --- live screen -----------------------------------------------------------------------------------------------------


def watch_screen(client: ApiClient, console: Console) -> None:
    """Show the live screen until Ctrl-C or a fatal error, then restore the terminal."""
    events = decode(client.request("GET", "/events", limit=1), list[EventEntry])
    ledger = decode(client.request("GET", "/ledger", limit=1), list[LedgerEntry])
    # Start the stream after the newest entries just fetched, so that entries added in the meantime are not missed.
    last_id = f"{events[0].id if events else 0}-{ledger[0].id if ledger else 0}"
    queue: Queue[_Update] = Queue(1000)
    history_changed = threading.Event()
    state = WatchState(timeline=_fetch_timeline(client), last_message_at=time.monotonic())
    threading.Thread(target=_follow_timeline, args=(client, history_changed, queue), daemon=True).start()
    threading.Thread(target=_read_stream, args=(client, last_id, history_changed, queue), daemon=True).start()
    for signum in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(signum, lambda signum, _: sys.exit(128 + signum))
    symbols = (
        UNICODE_SYMBOLS if "utf" in console.encoding.lower() and os.environ.get("TERM") != "linux" else ASCII_SYMBOLS
    )
    drawn, drawn_at, size = None, 0.0, console.size
    with Live(console=console, screen=True, auto_refresh=False, redirect_stdout=False, redirect_stderr=False) as live:
        while True:
            state = _apply_queued(queue, state)
            now = time.monotonic()
            has_update = state is not drawn and now - drawn_at >= _REDRAW_INTERVAL_S
            if not (has_update or now - drawn_at >= _AGE_REFRESH_S or console.size != size or drawn is None):
                continue
            drawn, drawn_at, size = state, now, console.size
            live.update(draw(state, size.width, size.height, now, time.time(), symbols), refresh=True)


def _read_stream(client: ApiClient, last_id: str, history_changed: threading.Event, queue: Queue[_Update]) -> None:
    """Read the stream into `queue`. This runs in a thread, so that the screen keeps updating while nothing arrives."""
    try:
        for message in stream_messages(client, last_id, has_connected=True):
            queue.put(message)
            if isinstance(message, ServerSentEvent) and message.event in ("event", "ledger"):
                history_changed.set()
    except BaseException as error:
        queue.put(error)


def _fetch_timeline(client: ApiClient) -> tuple[TimelineEntry, ...]:
    entries = decode(client.request("GET", "/timeline", limit=_INITIAL_ENTRIES), tuple[TimelineEntry, ...])
    return tuple(entry for entry in entries if entry.kind not in ACCOUNT_ACTIONS)


def _follow_timeline(client: ApiClient, history_changed: threading.Event, queue: Queue[_Update]) -> None:
    """Put the timeline into `queue` after each change. A failed request is repeated, and the stream reports why."""
    while history_changed.wait():
        time.sleep(_TIMELINE_DELAY_S)
        history_changed.clear()
        try:
            queue.put(_fetch_timeline(client))
        except CtlError:
            history_changed.set()


def _apply_queued(queue: Queue[_Update], state: WatchState) -> WatchState:
    """Wait briefly for messages, and return the state with all queued messages applied."""
    wait: float | None = _POLL_INTERVAL_S
    while True:
        try:
            message = queue.get(timeout=wait) if wait else queue.get_nowait()
        except Empty:
            return state
        wait = None
        if isinstance(message, ServerSentEvent):
            kind = _MESSAGE_TYPES.get(message.event)
            payload = decode(message.data, kind) if kind is not None else None
            state = apply_message(state, payload, time.monotonic())
        elif isinstance(message, tuple):
            state = replace(state, timeline=message)
        elif isinstance(message, CtlError) and message.code != EXIT_FORBIDDEN:
            state = replace(state, connection_error=str(message))
        else:
            raise message
