"""Tests how `vagusctl watch` rebuilds the fleet's state from the event stream, and tracks the age of each part."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from unit.fleet_views import fleets
from vagus_controller.ctl.watch_state import Picture, changed, heard
from vagus_controller.models.views import FleetChange, FleetView
from vagus_controller.views.delta import Deltas, lean
from whole import Whole


def first_told(deltas: Deltas, fleet: FleetView) -> FleetView:
    """Return the snapshot with which a stream begins."""
    change = deltas.rest(Whole(fleet), 0.0, 10_000)
    assert change is not None
    return changed(replace(fleet, nodes=(), pairs=()), change)


@given(fleets(), fleets())
def test_applying_a_delta_turns_first_snapshot_into_the_second(first: FleetView, second: FleetView) -> None:
    deltas = Deltas()
    whole = first_told(deltas, first)
    # Advance past all rate limits, by a duration that matches no age difference in the samples.
    change = deltas.look(Whole(second), 10.0)
    assert change is not None
    assert changed(whole, change) == replace(second, nodes=tuple(map(lean, second.nodes)))


@given(st.lists(fleets(), min_size=2, max_size=5))
def test_stream_of_deltas_reproduces_the_final_fleet_state(story: list[FleetView]) -> None:
    deltas = Deltas()
    shown = heard(Picture(), first_told(deltas, story[0]), 0.0)
    now = 0.0
    for fleet in story[1:]:
        now += 10.0
        shown = heard(shown, deltas.look(Whole(fleet), now), now)
    assert shown.fleet == replace(story[-1], nodes=tuple(map(lean, story[-1].nodes)))
    assert {node.name for node in shown.fleet.nodes} <= shown.nodes_at.keys()
    assert {pair.name for pair in shown.fleet.pairs} <= shown.pairs_at.keys()


def test_each_node_and_pair_keeps_the_time_of_its_last_update() -> None:
    calm, bad = samples.calm(), samples.bad_hour()
    moved = next(pair for pair in bad.pairs if pair.assigned == "backup")
    shown = heard(Picture(), calm, 1.0)
    shown = heard(shown, FleetChange(head=replace(bad, nodes=(), pairs=()), pairs=(moved,)), 5.0)
    assert shown.fleet is not None
    assert (shown.fleet.summary, shown.head_at) == (bad.summary, 5.0)
    assert shown.pairs_at == {pair.name: 5.0 if pair.name == moved.name else 1.0 for pair in calm.pairs}
    assert set(shown.nodes_at.values()) == {1.0}


def test_cached_pair_is_backdated_by_its_reported_age() -> None:
    calm = samples.calm()
    [first, *others] = calm.pairs
    shown = heard(Picture(), replace(calm, pairs=(replace(first, drawn_s=40.0), *others)), 100.0)
    assert shown.pairs_at[first.name] == 60.0
    assert {shown.pairs_at[pair.name] for pair in others} == {100.0}


def test_keepalive_clears_connection_error_without_refreshing_data() -> None:
    lost = replace(heard(Picture(), samples.calm(), 1.0), trouble="the connection is lost")
    back = heard(lost, None, 9.0)
    assert (back.heard_at, back.head_at, back.trouble) == (9.0, 1.0, "")


def test_delta_before_the_first_snapshot_is_ignored() -> None:
    change = FleetChange(head=replace(samples.calm(), nodes=(), pairs=()), pairs=samples.calm().pairs)
    assert heard(Picture(), change, 1.0).fleet is None


def test_watch_entries_are_newest_first_bounded_and_exclude_sign_ins() -> None:
    shown = Picture()
    for number in range(300):
        shown = heard(shown, samples.event(number, "pi-1", "news", samples.Severity.INFO), 1.0)
    assert shown.entries[0].id == 299
    assert len(shown.entries) == 200
    signed_in = heard(shown, samples.entry(900, "sign-in", "ines", "", ""), 1.0)
    assert signed_in.entries == shown.entries
    decided = heard(shown, samples.entry(900, "failover", "a--b", "dead", "done"), 1.0)
    assert decided.entries[0].id == 900
