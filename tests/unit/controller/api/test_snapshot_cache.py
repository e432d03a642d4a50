"""Tests the cached copy of the fleet's state that a client receives first when it opens the live update stream.

The copy must agree with the updates that other clients have received. It must also include the age of each node's and
each pair's data.
"""

from __future__ import annotations

import msgspec
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from support.static_snapshot import StaticSnapshot
from unit.controller.views.fleet_strategies import fleets
from vagus_controller.api.snapshot_cache import SnapshotCache
from vagus_controller.models.views import FleetChange, FleetView
from vagus_controller.views.delta import Deltas, without_links


def round_trip(view: FleetView) -> FleetView:
    return msgspec.json.decode(msgspec.json.encode(view), type=FleetView)


def cached_snapshot(snapshot_cache: SnapshotCache, fleet: FleetView, now: float) -> FleetView:
    snapshot = StaticSnapshot(fleet)
    return round_trip(snapshot_cache.full_snapshot(snapshot.head, snapshot.names, snapshot.pairs, now))


@given(st.lists(fleets(), min_size=1, max_size=5))
def test_new_client_gets_the_same_fleet_state_as_clients_that_followed_the_updates(views: list[FleetView]) -> None:
    deltas, snapshot_cache = Deltas(), SnapshotCache()
    now = 0.0
    for fleet in views:
        # `poll` limits how often it reports changes, so let enough time pass. `backfill` then returns every change that
        # `poll` left out.
        now += 10.0
        for change in (deltas.poll(StaticSnapshot(fleet), now), deltas.backfill(StaticSnapshot(fleet), now, 10_000)):
            if change is not None:
                snapshot_cache.apply(change, now)
    snapshot = cached_snapshot(snapshot_cache, views[-1], now)
    without_ages = replace(
        snapshot,
        nodes=tuple(replace(node, drawn_s=0.0) for node in snapshot.nodes),
        pairs=tuple(replace(pair, drawn_s=0.0) for pair in snapshot.pairs),
    )
    assert without_ages == round_trip(replace(views[-1], nodes=tuple(map(without_links, views[-1].nodes))))


def test_each_cached_node_and_pair_reports_its_age() -> None:
    healthy, snapshot_cache = samples.healthy(), SnapshotCache()
    head = replace(healthy, nodes=(), pairs=())
    snapshot_cache.apply(FleetChange(head=head, nodes=healthy.nodes, pairs=healthy.pairs), 100.0)
    snapshot_cache.apply(FleetChange(head=head, pairs=healthy.pairs[:1]), 107.25)
    snapshot = cached_snapshot(snapshot_cache, healthy, 110.5)
    assert {node.drawn_s for node in snapshot.nodes} == {10.5}
    assert [pair.drawn_s for pair in snapshot.pairs] == [3.25, *[10.5] * (len(healthy.pairs) - 1)]


def test_cached_json_of_a_fleet_change_decodes_to_the_original_change() -> None:
    bad = samples.troubled()
    change = FleetChange(head=replace(bad, nodes=(), pairs=()), nodes=bad.nodes, pairs=bad.pairs, gone_nodes=("x",))
    encoded = SnapshotCache().apply(change, 1.0)
    assert msgspec.json.decode(msgspec.json.encode(encoded), type=FleetChange) == msgspec.json.decode(
        msgspec.json.encode(change), type=FleetChange
    )
