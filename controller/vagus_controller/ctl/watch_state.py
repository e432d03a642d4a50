"""The data that `vagusctl watch` displays, built from the controller's event stream.

This module does no I/O. All times are monotonic.
"""

from __future__ import annotations

from collections.abc import Mapping
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.models.views import FleetChange, FleetView, TimelineEntry


class WatchState(Struct, frozen=True, kw_only=True):
    """Everything that `vagusctl watch` knows about the fleet.

    `last_message_at` is the time of the controller's last message. `connection_error` says why the connection broke,
    and is "" while connected.
    """

    fleet: FleetView | None = None
    # When the last update arrived: `head_at` for the fleet-wide fields, `nodes_at` for each node and `pairs_at` for
    # each pair. The screen uses these times to keep ages such as "last seen 5 s ago" counting between updates.
    head_at: float = 0.0
    nodes_at: Mapping[str, float] = {}
    pairs_at: Mapping[str, float] = {}
    # The recent history, newest first.
    timeline: tuple[TimelineEntry, ...] = ()
    last_message_at: float = 0.0
    connection_error: str = ""


def apply_message(state: WatchState, message: FleetView | FleetChange | None, now: float) -> WatchState:
    """Return the state with one stream message applied. A `message` of None only shows that the stream is alive."""
    state = replace(state, last_message_at=now, connection_error="")
    match message:
        case FleetView():
            return _with_fleet(state, message, message, now)
        case FleetChange() if state.fleet is not None:
            return _with_fleet(state, apply_change(state.fleet, message), message, now)
    return state


def apply_change(fleet: FleetView, change: FleetChange) -> FleetView:
    """Merge an update from the event stream into the fleet view, so that the view matches the controller's again."""
    nodes = {node.name: node for node in fleet.nodes} | {node.name: node for node in change.nodes}
    pairs = {pair.name: pair for pair in fleet.pairs} | {pair.name: pair for pair in change.pairs}
    for name in change.gone_nodes:
        nodes.pop(name, None)
    for name in change.gone_pairs:
        pairs.pop(name, None)
    return replace(
        change.head,
        nodes=tuple(sorted(nodes.values(), key=attrgetter("name"))),
        pairs=tuple(sorted(pairs.values(), key=attrgetter("nodes"))),
    )


def _with_fleet(state: WatchState, fleet: FleetView, message: FleetView | FleetChange, now: float) -> WatchState:
    nodes_at = {node.name: now - node.drawn_s for node in message.nodes}
    pairs_at = {pair.name: now - pair.drawn_s for pair in message.pairs}
    if isinstance(message, FleetChange):
        nodes_at = {**state.nodes_at, **nodes_at}
        pairs_at = {**state.pairs_at, **pairs_at}
    return replace(state, fleet=fleet, head_at=now, nodes_at=nodes_at, pairs_at=pairs_at)
