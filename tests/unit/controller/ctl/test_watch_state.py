"""Tests how `vagusctl watch` rebuilds the fleet's state from the event stream, and tracks the age of each part."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from support.static_snapshot import StaticSnapshot
from unit.controller.views.fleet_strategies import fleets
from vagus_controller.ctl.watch_state import WatchState, apply_change, apply_message
from vagus_controller.models.views import FleetChange, FleetView
from vagus_controller.views.delta import Deltas, without_links


def first_snapshot(deltas: Deltas, fleet: FleetView) -> FleetView:
    """Return the snapshot with which a stream begins."""
    change = deltas.backfill(StaticSnapshot(fleet), 0.0, 10_000)
    assert change is not None
    return apply_change(replace(fleet, nodes=(), pairs=()), change)


@given(fleets(), fleets())
def test_applying_a_delta_turns_first_snapshot_into_the_second(first: FleetView, second: FleetView) -> None:
    deltas = Deltas()
    snapshot = first_snapshot(deltas, first)
    # Poll after 10 s, when no rate limit holds back an update any more. An age that had grown by exactly 10 s would
    # count as unchanged and would not be sent. The generated snapshots contain no such age.
    change = deltas.poll(StaticSnapshot(second), 10.0)
    assert change is not None
    assert apply_change(snapshot, change) == replace(second, nodes=tuple(map(without_links, second.nodes)))


@given(st.lists(fleets(), min_size=2, max_size=5))
def test_stream_of_deltas_reproduces_the_final_fleet_state(views: list[FleetView]) -> None:
    deltas = Deltas()
    state = apply_message(WatchState(), first_snapshot(deltas, views[0]), 0.0)
    now = 0.0
    for fleet in views[1:]:
        now += 10.0
        state = apply_message(state, deltas.poll(StaticSnapshot(fleet), now), now)
    assert state.fleet == replace(views[-1], nodes=tuple(map(without_links, views[-1].nodes)))
    assert {node.name for node in state.fleet.nodes} <= state.nodes_at.keys()
    assert {pair.name for pair in state.fleet.pairs} <= state.pairs_at.keys()


def test_each_node_and_pair_keeps_the_time_of_its_last_update() -> None:
    healthy, bad = samples.healthy(), samples.troubled()
    moved = next(pair for pair in bad.pairs if pair.assigned == "backup")
    state = apply_message(WatchState(), healthy, 1.0)
    state = apply_message(state, FleetChange(head=replace(bad, nodes=(), pairs=()), pairs=(moved,)), 5.0)
    assert state.fleet is not None
    assert (state.fleet.summary, state.head_at) == (bad.summary, 5.0)
    assert state.pairs_at == {pair.name: 5.0 if pair.name == moved.name else 1.0 for pair in healthy.pairs}
    assert set(state.nodes_at.values()) == {1.0}


def test_age_of_a_pair_includes_the_time_for_which_the_controller_cached_it() -> None:
    healthy = samples.healthy()
    [first, *others] = healthy.pairs
    state = apply_message(WatchState(), replace(healthy, pairs=(replace(first, drawn_s=40.0), *others)), 100.0)
    assert state.pairs_at[first.name] == 60.0
    assert {state.pairs_at[pair.name] for pair in others} == {100.0}


def test_keepalive_clears_connection_error_without_refreshing_data() -> None:
    lost = replace(apply_message(WatchState(), samples.healthy(), 1.0), connection_error="the connection is lost")
    recovered = apply_message(lost, None, 9.0)
    assert (recovered.last_message_at, recovered.head_at, recovered.connection_error) == (9.0, 1.0, "")


def test_delta_before_the_first_snapshot_is_ignored() -> None:
    change = FleetChange(head=replace(samples.healthy(), nodes=(), pairs=()), pairs=samples.healthy().pairs)
    assert apply_message(WatchState(), change, 1.0).fleet is None
