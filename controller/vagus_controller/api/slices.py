"""Reads the whole fleet in slices, so that the event loop can make failover decisions in between.

The number of pairs grows with the square of the fleet's size. A fleet with at most `PAIRS_PER_SLICE` pairs is read in
one step. In a larger one, the pairs are slightly newer than the nodes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from functools import lru_cache
from typing import TypeVar, cast

import msgspec
from msgspec.structs import replace

from vagus_controller.models.views import PAIRS_PER_SLICE, FleetView, Pair, PairView, Snapshot

_V = TypeVar("_V")


def as_json(view: _V) -> _V:
    """Encode a view now. The result can stand in for the view only in an answer that is sent as JSON."""
    return cast("_V", msgspec.Raw(msgspec.json.encode(view)))


@lru_cache(maxsize=1)
def _queue(_loop: asyncio.AbstractEventLoop) -> asyncio.Lock:
    return asyncio.Lock()


async def _take_turn() -> None:
    """Wait behind the other large reads, so that the event loop runs between any two slices."""
    async with _queue(asyncio.get_running_loop()):
        await asyncio.sleep(0)


async def in_slices(pairs: Iterable[Pair]) -> AsyncIterator[list[Pair]]:
    """Yield `pairs` slice by slice. If there are several slices, the event loop has a turn before each."""
    wanted = list(pairs)
    for first in range(0, len(wanted), PAIRS_PER_SLICE):
        if len(wanted) > PAIRS_PER_SLICE:
            await _take_turn()
        yield wanted[first : first + PAIRS_PER_SLICE]


async def read_pairs(
    get_snapshot: Callable[[], Snapshot], pairs: Iterable[Pair], *, encoded: bool = False
) -> tuple[PairView, ...]:
    """Return the views of `pairs`, except those that leave the fleet meanwhile. `encoded` applies `as_json`."""
    views: list[PairView] = []
    async for some in in_slices(pairs):
        # The engine may have run, which makes an earlier snapshot invalid.
        snapshot = get_snapshot()
        present = set(snapshot.pairs)
        built = (snapshot.pair(pair) for pair in some if pair in present)
        views += map(as_json, built) if encoded else built
    return tuple(views)


async def read_fleet(get_snapshot: Callable[[], Snapshot], *, encoded: bool = False) -> FleetView:
    """Return the view of the whole fleet. `encoded` applies `as_json` to its nodes and pairs."""
    snapshot = get_snapshot()
    if len(snapshot.pairs) > PAIRS_PER_SLICE:
        await _take_turn()
        snapshot = get_snapshot()
    head, nodes = snapshot.head, tuple(map(snapshot.node, snapshot.names))
    pairs = await read_pairs(get_snapshot, snapshot.pairs, encoded=encoded)
    return replace(head, nodes=tuple(map(as_json, nodes)) if encoded else nodes, pairs=pairs)
