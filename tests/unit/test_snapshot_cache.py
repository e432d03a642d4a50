"""Tests that a new stream's first snapshot matches the updates already sent, and states how old each part is."""

from __future__ import annotations

import msgspec
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from unit.fleet_views import fleets
from vagus_controller.api.snapshot_cache import SnapshotCache
from vagus_controller.models.views import FleetChange, FleetView
from vagus_controller.views.delta import Deltas, lean
from whole import Whole


def decoded(told: FleetView) -> FleetView:
    return msgspec.json.decode(msgspec.json.encode(told), type=FleetView)


def whole(snapshot_cache: SnapshotCache, fleet: FleetView, now: float) -> FleetView:
    snapshot = Whole(fleet)
    return decoded(snapshot_cache.whole(snapshot.head, snapshot.names, snapshot.pairs, now))


@given(st.lists(fleets(), min_size=1, max_size=5))
def test_cached_snapshot_matches_the_streamed_fleet_state(story: list[FleetView]) -> None:
    deltas, snapshot_cache = Deltas(), SnapshotCache()
    now = 0.0
    for fleet in story:
        # Advance past all rate limits. `rest` then returns the changes that `look` left out.
        now += 10.0
        for change in (deltas.look(Whole(fleet), now), deltas.rest(Whole(fleet), now, 10_000)):
            if change is not None:
                snapshot_cache.take(change, now)
    shown = whole(snapshot_cache, story[-1], now)
    young = replace(
        shown,
        nodes=tuple(replace(node, drawn_s=0.0) for node in shown.nodes),
        pairs=tuple(replace(pair, drawn_s=0.0) for pair in shown.pairs),
    )
    assert young == decoded(replace(story[-1], nodes=tuple(map(lean, story[-1].nodes))))


def test_each_cached_node_and_pair_reports_its_age() -> None:
    calm, snapshot_cache = samples.calm(), SnapshotCache()
    head = replace(calm, nodes=(), pairs=())
    snapshot_cache.take(FleetChange(head=head, nodes=calm.nodes, pairs=calm.pairs), 100.0)
    snapshot_cache.take(FleetChange(head=head, pairs=calm.pairs[:1]), 107.25)
    shown = whole(snapshot_cache, calm, 110.5)
    assert {node.drawn_s for node in shown.nodes} == {10.5}
    assert [pair.drawn_s for pair in shown.pairs] == [3.25, *[10.5] * (len(calm.pairs) - 1)]


def test_pre_encoded_fleet_change_decodes_to_the_same_value() -> None:
    bad = samples.bad_hour()
    change = FleetChange(head=replace(bad, nodes=(), pairs=()), nodes=bad.nodes, pairs=bad.pairs, gone_nodes=("x",))
    told = SnapshotCache().take(change, 1.0)
    assert msgspec.json.decode(msgspec.json.encode(told), type=FleetChange) == msgspec.json.decode(
        msgspec.json.encode(change), type=FleetChange
    )
