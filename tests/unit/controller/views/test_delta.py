"""Tests the updates that are streamed to the web page.

A change of state is sent at once. A measurement is sent only when it has changed noticeably.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from browser.samples import BERLIN, OSAKA
from support.seed_share import examples
from support.static_snapshot import StaticSnapshot
from vagus_controller.models.views import FleetChange, FleetView, NodeView, PairView, Snapshot
from vagus_controller.views.delta import Deltas, without_links
from vagus_protocol.messages import Link

_ALL = 10_000
BERLIN_OSAKA = f"{BERLIN}--{OSAKA}"


class FakePage:
    """A fake web page that applies the fleet changes it receives."""

    def __init__(self) -> None:
        self.nodes: dict[str, NodeView] = {}
        self.pairs: dict[str, PairView] = {}
        self.summary = ""

    def apply(self, change: FleetChange | None) -> None:
        if change is None:
            return
        self.summary = change.head.summary
        for name in change.gone_nodes:
            del self.nodes[name]
        for name in change.gone_pairs:
            del self.pairs[name]
        self.nodes |= {node.name: node for node in change.nodes}
        self.pairs |= {pair.name: pair for pair in change.pairs}


def open_page(fleet: FleetView) -> tuple[Deltas, FakePage]:
    """Return the sender of updates (`Deltas`), and a page that received the whole fleet at time 0."""
    deltas, page = Deltas(), FakePage()
    page.apply(deltas.backfill(StaticSnapshot(fleet), 0.0, _ALL))
    return deltas, page


def snapshot_at(fleet: FleetView, now: float) -> StaticSnapshot:
    """Return a snapshot of the fleet in which every age, such as that of a report, has grown by `now` seconds."""
    return StaticSnapshot(samples.aged(fleet, now))


def with_rtt(fleet: FleetView, name: str, rtt_s: float) -> FleetView:
    def moved(pair: PairView) -> PairView:
        [overlay, *others] = pair.paths
        end = overlay.ends[0]
        assert end.link is not None
        link: Link = replace(end.link, rtt_s=rtt_s)
        return replace(pair, paths=(replace(overlay, ends=(replace(end, link=link), overlay.ends[1])), *others))

    return replace(fleet, pairs=tuple(moved(pair) if pair.name == name else pair for pair in fleet.pairs))


def rtt(pair: PairView) -> float:
    link = pair.paths[0].ends[0].link
    assert link is not None
    assert link.rtt_s is not None
    return link.rtt_s


def test_unchanged_nodes_and_pairs_are_not_sent_again() -> None:
    deltas, _ = open_page(samples.healthy())
    assert deltas.poll(snapshot_at(samples.healthy(), 0.5), 0.5) is None
    later = deltas.poll(snapshot_at(samples.healthy(), 5.0), 5.0)
    # Only the fleet-wide fields are sent, so that the page can correct the ages it shows.
    assert later is not None
    assert (later.nodes, later.pairs) == ((), ())


def test_state_change_sends_only_the_affected_nodes_and_pairs() -> None:
    deltas, page = open_page(samples.healthy())
    change = deltas.poll(snapshot_at(samples.troubled(), 0.25), 0.25)
    assert change is not None
    healthy = {pair.name: pair for pair in samples.healthy().pairs}
    assert {pair.name for pair in change.pairs} == {
        pair.name for pair in samples.troubled().pairs if pair != healthy[pair.name]
    }
    assert [node.name for node in change.nodes] == [OSAKA]
    page.apply(change)
    assert page.summary == samples.troubled().summary
    assert page.pairs[BERLIN_OSAKA].observed == ("backup", "backup")


def test_changed_measurements_are_sent_only_after_a_minimum_interval() -> None:
    deltas, _ = open_page(samples.healthy())
    change = deltas.poll(snapshot_at(with_rtt(samples.healthy(), BERLIN_OSAKA, 0.5), 0.5), 0.5)
    assert change is None
    change = deltas.poll(snapshot_at(with_rtt(samples.healthy(), BERLIN_OSAKA, 0.5), 2.5), 2.5)
    assert change is not None
    assert [pair.name for pair in change.pairs] == [BERLIN_OSAKA]


@pytest.mark.parametrize(
    "changes",
    [
        {"metered": True},
        {"idle_interval_s": 5.0},
        {"proven": False},
        {"unproven": "no answer"},
        {"path": "lte"},
    ],
    ids=lambda each: next(iter(each)),
)
def test_changed_path_attributes_reach_the_page(changes: dict[str, object]) -> None:
    fleet = samples.healthy()
    deltas, page = open_page(fleet)
    first, *others = fleet.pairs
    overlay, *paths = first.paths
    changed = replace(first, paths=(replace(overlay, **changes), *paths))
    page.apply(deltas.poll(snapshot_at(replace(fleet, pairs=(changed, *others)), 3.0), 3.0))
    shown = page.pairs[first.name].paths[0]
    assert {name: getattr(shown, name) for name in changes} == changes


def test_slowly_drifting_round_trip_time_stays_accurate_on_the_page() -> None:
    fleet = samples.healthy()
    deltas, page = open_page(fleet)
    sent = 0
    for step in range(200):
        fleet = with_rtt(fleet, BERLIN_OSAKA, rtt(page.pairs[BERLIN_OSAKA]) if step == 0 else rtt(_pair(fleet)) * 1.01)
        change = deltas.poll(snapshot_at(fleet, 3.0 * (step + 1)), 3.0 * (step + 1))
        sent += bool(change and change.pairs)
        page.apply(change)
        shown, actual = rtt(page.pairs[BERLIN_OSAKA]), rtt(_pair(fleet))
        assert abs(shown - actual) <= 0.11 * actual
    assert sent < 25


def _pair(fleet: FleetView) -> PairView:
    return next(pair for pair in fleet.pairs if pair.name == BERLIN_OSAKA)


@pytest.mark.parametrize("make_fleet", [samples.healthy, samples.troubled])
def test_removed_nodes_leave_the_page_and_are_resent_on_return(make_fleet: Callable[[], FleetView]) -> None:
    whole = make_fleet()
    deltas, page = open_page(whole)
    without = replace(
        whole,
        nodes=tuple(node for node in whole.nodes if node.name != OSAKA),
        pairs=tuple(pair for pair in whole.pairs if OSAKA not in pair.nodes),
    )
    change = deltas.poll(snapshot_at(without, 0.5), 0.5)
    assert change is not None
    assert change.gone_nodes == (OSAKA,)
    assert BERLIN_OSAKA in change.gone_pairs
    page.apply(change)
    assert len(page.pairs) == 3
    page.apply(deltas.poll(snapshot_at(whole, 1.0), 1.0))
    assert page.nodes.keys() == {node.name for node in whole.nodes}
    assert page.pairs.keys() == {pair.name for pair in whole.pairs}


def test_page_gets_the_nodes_and_pairs_that_it_still_lacks_in_limited_batches() -> None:
    fleet = samples.large(60, dead=0)
    deltas, page = Deltas(), FakePage()
    page.apply(deltas.poll(CountingSnapshot(StaticSnapshot(fleet)), 0.0))
    sent = len(page.nodes) + len(page.pairs)
    remaining = len(fleet.nodes) + len(fleet.pairs) - sent
    assert sent
    while remaining:
        snapshot = CountingSnapshot(StaticSnapshot(fleet))
        page.apply(deltas.backfill(snapshot, 0.1, 40))
        assert 0 < snapshot.rendered <= 80
        remaining -= snapshot.rendered
    assert page.nodes == {node.name: without_links(node) for node in fleet.nodes}
    assert page.pairs == {pair.name: pair for pair in fleet.pairs}
    snapshot = CountingSnapshot(StaticSnapshot(fleet))
    assert deltas.backfill(snapshot, 0.2, 40) is None
    assert snapshot.rendered == 0


def test_changes_found_while_one_page_loads_are_also_sent_to_the_other_pages() -> None:
    deltas, page = open_page(samples.healthy())
    page.apply(deltas.backfill(snapshot_at(samples.troubled(), 0.5), 0.5, _ALL))
    assert page.summary == samples.troubled().summary


class CountingSnapshot:
    """Wraps a `Snapshot`, counts the nodes and pairs rendered from it, and marks nothing as changed."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self.head = snapshot.head
        self.names: Sequence[str] = snapshot.names
        self.pairs: Sequence[tuple[str, str]] = snapshot.pairs
        self.rendered = 0

    def node(self, name: str) -> NodeView:
        self.rendered += 1
        return self._snapshot.node(name)

    def pair(self, pair: tuple[str, str]) -> PairView:
        self.rendered += 1
        return self._snapshot.pair(pair)

    def changed_since(self, since: int) -> tuple[Iterable[str], Iterable[tuple[str, str]], int]:
        return (), (), since


def poll_whole(deltas: Deltas, page: FakePage, snapshot: Snapshot, now: float) -> None:
    page.apply(deltas.poll(snapshot, now))
    while deltas.has_pending:
        page.apply(deltas.resume(snapshot, now))


def test_pair_that_leaves_the_fleet_during_a_poll_is_skipped() -> None:
    fleet = samples.ring(100, 2)
    deltas, page = open_page(fleet)
    page.apply(deltas.poll(StaticSnapshot(fleet), 0.25))
    smaller = StaticSnapshot(replace(fleet, pairs=tuple(replace(pair, status="held") for pair in fleet.pairs[1:])))
    while deltas.has_pending:
        page.apply(deltas.resume(smaller, 0.25))
    assert [name for name, pair in page.pairs.items() if pair.status != "held"] == [fleet.pairs[0].name]


def test_large_fleet_is_checked_for_changes_in_batches_that_cover_all_pairs() -> None:
    quiet = samples.large(60, dead=0)
    deltas, page = open_page(quiet)
    changed = replace(
        quiet,
        pairs=tuple(replace(pair, reason="another word", status="held") for pair in quiet.pairs),
    )
    now = 0.0
    for _ in range(24):
        now += 0.25
        snapshot = CountingSnapshot(snapshot_at(changed, now))
        poll_whole(deltas, page, snapshot, now)
        assert snapshot.rendered <= 1200
    assert all(pair.status == "held" for pair in page.pairs.values())


def test_pair_marked_as_changed_is_sent_without_waiting_for_the_scan_of_all_pairs() -> None:
    quiet = samples.large(60, dead=0)
    deltas, page = open_page(quiet)
    last = quiet.pairs[-1]
    page.apply(deltas.poll(CountingSnapshot(StaticSnapshot(quiet)), 0.25))
    moved = replace(quiet, pairs=(*quiet.pairs[:-1], replace(last, assigned="backup")))

    class OnePairChanged(CountingSnapshot):
        def changed_since(self, since: int) -> tuple[Iterable[str], Iterable[tuple[str, str]], int]:
            return (), (last.nodes,), since + 1

    poll_whole(deltas, page, OnePairChanged(StaticSnapshot(moved)), 0.5)
    assert page.pairs[last.name].assigned == "backup"


def test_after_a_page_has_loaded_updates_render_only_part_of_a_large_fleet() -> None:
    fleet = samples.large(60, dead=0)
    # Each change in the fleet gets the next number. Pretend that the nodes changed one after another.
    counts = {node.name: count for count, node in enumerate(fleet.nodes, 1)}

    class NodesChanged(CountingSnapshot):
        def changed_since(self, since: int) -> tuple[Iterable[str], Iterable[tuple[str, str]], int]:
            names = [name for name, count in counts.items() if count > since]
            return names, (), max(counts.values())

    deltas, page = Deltas(), FakePage()
    snapshot = NodesChanged(StaticSnapshot(fleet))
    page.apply(deltas.backfill(snapshot, 0.0, _ALL))
    rendered = snapshot.rendered
    assert rendered == len(fleet.nodes) + len(fleet.pairs)
    poll_whole(deltas, page, snapshot, 0.01)
    share = snapshot.rendered - rendered
    assert share < rendered / 2
    last = fleet.nodes[-1]
    counts[last.name] = len(counts) + 1
    online = replace(fleet, nodes=(*fleet.nodes[:-1], replace(last, online=not last.online)))
    page.apply(deltas.poll(NodesChanged(StaticSnapshot(online)), 0.02))
    assert page.nodes[last.name].online is not last.online


@settings(max_examples=examples(60))
@given(
    st.lists(st.tuples(st.sampled_from(["calm", "bad", "stuck", "risk", "blind"]), st.floats(0.01, 3.0)), max_size=12)
)
def test_page_matches_the_fleet_after_any_sequence_of_changes(steps: list[tuple[str, float]]) -> None:
    fleets = {
        "calm": samples.healthy(),
        "bad": samples.troubled(),
        "stuck": samples.stuck(),
        "risk": samples.quorum_at_risk(),
        "blind": samples.broker_lost(),
    }
    deltas, page = open_page(fleets["calm"])
    now, last = 0.0, "calm"
    for last, wait in steps:
        now += wait
        page.apply(deltas.poll(snapshot_at(fleets[last], now), now))
    for _ in range(3):
        now += 2.5
        page.apply(deltas.poll(snapshot_at(fleets[last], now), now))
    fresh = fleets[last]
    assert page.summary == fresh.summary
    for pair in fresh.pairs:
        shown = page.pairs[pair.name]
        assert (shown.status, shown.assigned, shown.observed, shown.reason) == (
            pair.status,
            pair.assigned,
            pair.observed,
            pair.reason,
        )
        assert [(path.verdict.state, path.proven, path.unproven) for path in shown.paths] == [
            (path.verdict.state, path.proven, path.unproven) for path in pair.paths
        ]
    for node in fresh.nodes:
        assert page.nodes[node.name].load.state == node.load.state
