"""Tests that large reads give the event loop its turns and need little memory, and that their answers are complete."""

from __future__ import annotations

import asyncio
import gc
import gzip
import random
import tracemalloc
from collections.abc import Awaitable, Callable
from itertools import pairwise
from types import SimpleNamespace
from typing import Any, TypeVar

import msgspec
import pytest
from msgspec.structs import replace

from browser import samples
from sim.engine.survival.survival_harness import SITES, SurvivalHarness
from support.static_snapshot import StaticSnapshot
from vagus_controller.api import operator
from vagus_controller.api.compression import PIECE_BYTES, with_compression
from vagus_controller.api.slices import read_fleet
from vagus_controller.api.stream import ChangeFeed, StreamSubscriber
from vagus_controller.core.commands import Commands
from vagus_controller.history import charts
from vagus_controller.history.rollup import Chunk
from vagus_controller.models.views import PAIRS_PER_SLICE, FleetChange, FleetView, Pair, PairView

T = TypeVar("T")
LARGE = samples.large(20, dead=0)


class CountingSource:
    """Gives snapshots of `view`, and counts the pairs that are read from them."""

    def __init__(self, view: FleetView) -> None:
        self.view, self.count = view, 0

    def __call__(self) -> StaticSnapshot:
        source = self

        class CountingSnapshot(StaticSnapshot):
            def pair(self, pair: Pair) -> PairView:
                source.count += 1
                return super().pair(pair)

        return CountingSnapshot(self.view)


async def with_work_per_turn(read: Awaitable[T], work_done: Callable[[], int]) -> tuple[T, int]:
    """Return the result of `read`, and the most work that it did in one turn of the event loop."""
    task, counts = asyncio.ensure_future(read), [work_done()]
    while not task.done():
        await asyncio.sleep(0)
        counts.append(work_done())
    return task.result(), max(after - before for before, after in pairwise(counts))


@pytest.mark.parametrize("encoded", [False, True])
def test_large_fleet_is_read_whole_but_in_slices(encoded: bool) -> None:
    source = CountingSource(LARGE)
    view, most = asyncio.run(with_work_per_turn(read_fleet(source, encoded=encoded), lambda: source.count))
    assert msgspec.json.encode(view) == msgspec.json.encode(LARGE)
    assert most == PAIRS_PER_SLICE < source.count == len(LARGE.pairs)


def test_reads_at_the_same_time_take_turns() -> None:
    source = CountingSource(LARGE)

    async def read() -> list[FleetView]:
        return await asyncio.gather(*(read_fleet(source) for _ in range(5)))

    views, most = asyncio.run(with_work_per_turn(read(), lambda: source.count))
    assert (views, most) == ([LARGE] * 5, PAIRS_PER_SLICE)


@pytest.mark.parametrize(("view", "left_out"), [(LARGE, 1), (samples.healthy(), 0)], ids=["large", "small"])
def test_pair_that_leaves_during_a_read_is_left_out_unless_the_fleet_is_small(view: FleetView, left_out: int) -> None:
    async def read() -> FleetView:
        source = CountingSource(view)
        asyncio.get_running_loop().call_soon(setattr, source, "view", replace(view, pairs=view.pairs[1:]))
        return await read_fleet(source)

    assert asyncio.run(read()).pairs == view.pairs[left_out:]


def test_stream_sends_a_large_fleet_and_a_change_of_all_its_pairs_in_slices() -> None:
    feed, subscriber, source = ChangeFeed(), StreamSubscriber(), CountingSource(LARGE)
    held: set[str] = set()

    async def follow() -> None:
        feed.subscribe(subscriber)
        await feed.initial_snapshot(subscriber, source)
        source.view = replace(LARGE, pairs=tuple(replace(pair, status="held") for pair in LARGE.pairs))
        feed.schedule_poll(source)
        async with asyncio.timeout(60):
            while len(held) < len(LARGE.pairs):
                await subscriber.wakeup.wait()
                for message in subscriber.drain().split(b"event: change\ndata: ")[1:]:
                    pairs = msgspec.json.decode(message, type=FleetChange).pairs
                    held.update(pair.name for pair in pairs if pair.status == "held")

    _, most = asyncio.run(with_work_per_turn(follow(), lambda: source.count))
    assert held == {pair.name for pair in LARGE.pairs}
    assert most == PAIRS_PER_SLICE


class LargeHomes(SurvivalHarness):
    """A fleet with two slices of pairs, and its `LiveOperator`. `evaluated` counts the pairs that were evaluated."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(SITES | {f"d{number}": "d" for number in range(7)})
        self.run()
        self.evaluated, candidates = 0, self.engine.failover.candidates

        def count(*arguments: Any) -> Any:
            self.evaluated += 1
            return candidates(*arguments)

        monkeypatch.setattr(self.engine.failover, "candidates", count)
        monkeypatch.setattr(operator, "monotonic", lambda: self.now)
        services: Any = SimpleNamespace(broker="127.0.0.1:8883")
        self.operator = operator.LiveOperator(self.engine, Commands(self.engine), services, services, float)


def test_survival_of_a_large_fleet_is_evaluated_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    homes = LargeHomes(monkeypatch)
    view, most = asyncio.run(with_work_per_turn(homes.operator.survival(), lambda: homes.evaluated))
    assert most == PAIRS_PER_SLICE < homes.evaluated == len(homes.engine.fleet.pairs())
    assert view == homes.survival()
    assert view.scenarios
    assert gc.isenabled()


@pytest.mark.parametrize(("dead_paths", "expected"), [((), "yes"), (("overlay", "backup"), "no")])
def test_may_reboot_heeds_reports_that_arrive_between_slices(
    dead_paths: tuple[str, ...], expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    homes = LargeHomes(monkeypatch)

    async def ask() -> str:
        question = asyncio.ensure_future(homes.operator.may_reboot("c1"))
        while not (homes.evaluated or question.done()):  # noqa: ASYNC110 (one turn at a time)
            await asyncio.sleep(0)
        assert homes.evaluated == PAIRS_PER_SLICE
        for path in dead_paths:
            homes.cut(path, "a1--b1")
        homes.run(2)
        return (await asyncio.wait_for(question, 60)).answer

    assert asyncio.run(ask()) == expected


@pytest.mark.parametrize("size", [PIECE_BYTES, 3 * PIECE_BYTES, 3 * PIECE_BYTES + 1])
@pytest.mark.parametrize("encoding", [b"gzip", b"identity"])
def test_large_answer_arrives_whole_but_is_compressed_in_pieces(size: int, encoding: bytes) -> None:
    body, sent = random.Random(1).randbytes(size), list[Any]()

    async def app(_scope: Any, _receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % size)]})
        await send({"type": "http.response.body", "body": body, "more_body": False})

    async def send(message: Any) -> None:
        sent.append(message)

    def received() -> bytes:
        return b"".join(message["body"] for message in sent[1:])

    scope: Any = {"type": "http", "path": "/", "raw_path": b"/", "route_handler": None, "state": {}}
    scope["headers"] = [(b"accept-encoding", encoding)]
    answer = with_compression(app)(scope, asyncio.Queue[Any]().get, send)
    _, most = asyncio.run(with_work_per_turn(answer, lambda: len(received())))
    assert (gzip.decompress(received()) if encoding == b"gzip" else received()) == body
    assert most < 1.01 * PIECE_BYTES
    assert [message["more_body"] for message in sent[1:]].index(False) == len(sent) - 2


def test_history_needs_at_most_50_bytes_for_each_slot_of_a_metric() -> None:
    keys, slots = [f"rtt:pi-{number}:overlay" for number in range(20)], 600
    chunks = (
        Chunk(60 * first, [*range(0, 600, 60)], [6] * 10, {key: [*range(first, first + 10)] for key in keys})
        for first in range(0, slots, 10)
    )
    tracemalloc.start()
    try:
        history = charts.node_history(chunks, "a", 0, 60 * slots, 60, links=True)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 50 * slots * len(keys)
    expected = [slot / 1e6 for slot in range(slots)]
    assert [link.rtt_s and list(link.rtt_s.high) for link in history.links] == [expected] * len(keys)
