"""Tests the fleet changes that are streamed to the web page: state changes at once, measurements when noticeable."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from browser.samples import BERLIN, OSAKA
from share import examples
from vagus_controller.models.views import FleetChange, FleetView, NodeView, PairView, Snapshot
from vagus_controller.views.delta import Deltas, lean
from vagus_protocol.messages import Link
from whole import Whole

_ALL = 10_000
BERLIN_OSAKA = f"{BERLIN}--{OSAKA}"


class Page:
    """A fake web page that applies the fleet changes it receives."""

    def __init__(self) -> None:
        self.nodes: dict[str, NodeView] = {}
        self.pairs: dict[str, PairView] = {}
        self.summary = ""

    def take(self, change: FleetChange | None) -> None:
        if change is None:
            return
        self.summary = change.head.summary
        for name in change.gone_nodes:
            del self.nodes[name]
        for name in change.gone_pairs:
            del self.pairs[name]
        self.nodes |= {node.name: node for node in change.nodes}
        self.pairs |= {pair.name: pair for pair in change.pairs}


def opened(fleet: FleetView) -> tuple[Deltas, Page]:
    """Return a `Deltas` and a page that received the whole fleet at 0 s."""
    deltas, page = Deltas(), Page()
    page.take(deltas.rest(Whole(fleet), 0.0, _ALL))
    return deltas, page


def at(fleet: FleetView, now: float) -> Whole:
    """Return a snapshot of the fleet with all its ages advanced from 0 s to `now`."""
    return Whole(samples.aged(fleet, now))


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
    deltas, _ = opened(samples.calm())
    assert deltas.look(at(samples.calm(), 0.5), 0.5) is None
    later = deltas.look(at(samples.calm(), 5.0), 5.0)
    # Only the head is sent, so that the page can correct the ages it shows.
    assert later is not None
    assert (later.nodes, later.pairs) == ((), ())


def test_state_change_sends_only_the_affected_nodes_and_pairs() -> None:
    deltas, page = opened(samples.calm())
    change = deltas.look(at(samples.bad_hour(), 0.25), 0.25)
    assert change is not None
    calm = {pair.name: pair for pair in samples.calm().pairs}
    assert {pair.name for pair in change.pairs} == {
        pair.name for pair in samples.bad_hour().pairs if pair != calm[pair.name]
    }
    assert [node.name for node in change.nodes] == [OSAKA]
    page.take(change)
    assert page.summary == samples.bad_hour().summary
    assert page.pairs[BERLIN_OSAKA].observed == ("backup", "backup")


def test_changed_measurements_are_sent_only_after_a_minimum_interval() -> None:
    deltas, _ = opened(samples.calm())
    change = deltas.look(at(with_rtt(samples.calm(), BERLIN_OSAKA, 0.5), 0.5), 0.5)
    assert change is None
    change = deltas.look(at(with_rtt(samples.calm(), BERLIN_OSAKA, 0.5), 2.5), 2.5)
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
    fleet = samples.calm()
    deltas, page = opened(fleet)
    first, *others = fleet.pairs
    overlay, *paths = first.paths
    another = replace(first, paths=(replace(overlay, **changes), *paths))
    page.take(deltas.look(at(replace(fleet, pairs=(another, *others)), 3.0), 3.0))
    shown = page.pairs[first.name].paths[0]
    assert {name: getattr(shown, name) for name in changes} == changes


def test_slowly_drifting_round_trip_time_stays_accurate_on_the_page() -> None:
    fleet = samples.calm()
    deltas, page = opened(fleet)
    told = 0
    for step in range(200):
        fleet = with_rtt(fleet, BERLIN_OSAKA, rtt(page.pairs[BERLIN_OSAKA]) if step == 0 else rtt(_pair(fleet)) * 1.01)
        change = deltas.look(at(fleet, 3.0 * (step + 1)), 3.0 * (step + 1))
        told += bool(change and change.pairs)
        page.take(change)
        shown, true = rtt(page.pairs[BERLIN_OSAKA]), rtt(_pair(fleet))
        assert abs(shown - true) <= 0.11 * true
    assert told < 25


def _pair(fleet: FleetView) -> PairView:
    return next(pair for pair in fleet.pairs if pair.name == BERLIN_OSAKA)


@pytest.mark.parametrize("picture", [samples.calm, samples.bad_hour])
def test_removed_nodes_leave_the_page_and_are_resent_on_return(picture: Callable[[], FleetView]) -> None:
    whole = picture()
    deltas, page = opened(whole)
    without = replace(
        whole,
        nodes=tuple(node for node in whole.nodes if node.name != OSAKA),
        pairs=tuple(pair for pair in whole.pairs if OSAKA not in pair.nodes),
    )
    change = deltas.look(at(without, 0.5), 0.5)
    assert change is not None
    assert change.gone_nodes == (OSAKA,)
    assert BERLIN_OSAKA in change.gone_pairs
    page.take(change)
    assert len(page.pairs) == 3
    page.take(deltas.look(at(whole, 1.0), 1.0))
    assert page.nodes.keys() == {node.name for node in whole.nodes}
    assert page.pairs.keys() == {pair.name for pair in whole.pairs}


def test_full_view_renders_only_unsent_items_in_bounded_batches() -> None:
    fleet = samples.large(60, dead=0)
    deltas, page = Deltas(), Page()
    page.take(deltas.look(Counting(Whole(fleet)), 0.0))
    told = len(page.nodes) + len(page.pairs)
    left = len(fleet.nodes) + len(fleet.pairs) - told
    assert told
    while left:
        snapshot = Counting(Whole(fleet))
        page.take(deltas.rest(snapshot, 0.1, 40))
        assert 0 < snapshot.drawn <= 80
        left -= snapshot.drawn
    assert page.nodes == {node.name: lean(node) for node in fleet.nodes}
    assert page.pairs == {pair.name: pair for pair in fleet.pairs}
    snapshot = Counting(Whole(fleet))
    assert deltas.rest(snapshot, 0.2, 40) is None
    assert snapshot.drawn == 0


def test_request_for_full_view_also_updates_the_other_pages() -> None:
    deltas, page = opened(samples.calm())
    page.take(deltas.rest(at(samples.bad_hour(), 0.5), 0.5, _ALL))
    assert page.summary == samples.bad_hour().summary


class Counting:
    """Wraps a `Snapshot`, counts the nodes and pairs rendered from it, and marks nothing as changed."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self.head = snapshot.head
        self.names: Sequence[str] = snapshot.names
        self.pairs: Sequence[tuple[str, str]] = snapshot.pairs
        self.drawn = 0

    def node(self, name: str) -> NodeView:
        self.drawn += 1
        return self._snapshot.node(name)

    def pair(self, pair: tuple[str, str]) -> PairView:
        self.drawn += 1
        return self._snapshot.pair(pair)

    def stirred(self, since: int) -> tuple[Iterable[str], Iterable[tuple[str, str]], int]:
        return (), (), since


def test_large_fleet_is_polled_in_bounded_batches_that_cover_all_pairs() -> None:
    quiet = samples.large(60, dead=0)
    deltas, page = opened(quiet)
    hit = replace(
        quiet,
        pairs=tuple(replace(pair, reason="another word", status="held") for pair in quiet.pairs),
    )
    now = 0.0
    for _ in range(24):
        now += 0.25
        snapshot = Counting(at(hit, now))
        page.take(deltas.look(snapshot, now))
        assert snapshot.drawn <= 1200
    assert all(pair.status == "held" for pair in page.pairs.values())


def test_pair_marked_as_changed_is_sent_ahead_of_its_turn() -> None:
    quiet = samples.large(60, dead=0)
    deltas, page = opened(quiet)
    last = quiet.pairs[-1]
    page.take(deltas.look(Counting(Whole(quiet)), 0.25))
    moved = replace(quiet, pairs=(*quiet.pairs[:-1], replace(last, assigned="backup")))

    class Stirred(Counting):
        def stirred(self, since: int) -> tuple[Iterable[str], Iterable[tuple[str, str]], int]:
            return (), (last.nodes,), since + 1

    page.take(deltas.look(Stirred(Whole(moved)), 0.5))
    assert page.pairs[last.name].assigned == "backup"


def test_only_nodes_changed_after_the_full_view_are_rendered_early() -> None:
    fleet = samples.large(60, dead=0)
    # The nodes changed one after another, so each has its own change counter.
    counts = {node.name: count for count, node in enumerate(fleet.nodes, 1)}

    class Stirring(Counting):
        def stirred(self, since: int) -> tuple[Iterable[str], Iterable[tuple[str, str]], int]:
            found = [name for name, count in counts.items() if count > since]
            return found, (), max(counts.values())

    deltas, page = Deltas(), Page()
    snapshot = Stirring(Whole(fleet))
    page.take(deltas.rest(snapshot, 0.0, _ALL))
    drawn = snapshot.drawn
    assert drawn == len(fleet.nodes) + len(fleet.pairs)
    deltas.look(snapshot, 0.01)
    share = snapshot.drawn - drawn
    assert share < drawn / 2
    last = fleet.nodes[-1]
    counts[last.name] = len(counts) + 1
    online = replace(fleet, nodes=(*fleet.nodes[:-1], replace(last, online=not last.online)))
    page.take(deltas.look(Stirring(Whole(online)), 0.02))
    assert page.nodes[last.name].online is not last.online


@settings(max_examples=examples(60))
@given(
    st.lists(st.tuples(st.sampled_from(["calm", "bad", "stuck", "risk", "blind"]), st.floats(0.01, 3.0)), max_size=12)
)
def test_page_matches_the_fleet_after_any_sequence_of_changes(steps: list[tuple[str, float]]) -> None:
    pictures = {
        "calm": samples.calm(),
        "bad": samples.bad_hour(),
        "stuck": samples.stuck(),
        "risk": samples.one_from_loss(),
        "blind": samples.blind(),
    }
    deltas, page = opened(pictures["calm"])
    now, last = 0.0, "calm"
    for last, wait in steps:
        now += wait
        page.take(deltas.look(at(pictures[last], now), now))
    for _ in range(3):
        now += 2.5
        page.take(deltas.look(at(pictures[last], now), now))
    fresh = pictures[last]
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
