"""Caches the JSON of each node and pair last sent to stream clients, so that each is encoded only once."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from vagus_controller.models.views import FleetChange, FleetView, NodeView, Pair, PairView

_encode = msgspec.json.Encoder().encode
# The end of a freshly encoded node or pair: its last field is its age, which is zero.
_JUST_DRAWN: Final = b"0.0}"
# An age below this many seconds is left at zero. Changes are never sent more often than this.
_YOUNG_S: Final = 0.25


class _Part(NamedTuple):
    encoded: bytes
    at: float


class SnapshotCache:
    def __init__(self) -> None:
        self._nodes: dict[str, _Part] = {}
        self._pairs: dict[str, _Part] = {}

    def take(self, change: FleetChange, now: float) -> FleetChange:
        """Cache the nodes and pairs of a change that is being sent to all clients, and return it with them encoded."""
        for name in change.gone_nodes:
            self._nodes.pop(name, None)
        for name in change.gone_pairs:
            self._pairs.pop(name, None)
        return replace(change, nodes=_keep(self._nodes, change.nodes, now), pairs=_keep(self._pairs, change.pairs, now))

    def whole(self, head: FleetView, names: Iterable[str], pairs: Iterable[Pair], now: float) -> FleetView:
        """Assemble a full snapshot from the cache. All of `names` and `pairs` must already be cached."""
        return replace(
            head,
            nodes=tuple(_aged(self._nodes[name], now) for name in names),
            pairs=tuple(_aged(self._pairs["--".join(pair)], now) for pair in pairs),
        )


def _keep(parts: dict[str, _Part], told: Iterable[NodeView | PairView], now: float) -> Any:
    """Encode the views, store them in `parts`, and return them as raw JSON."""
    found = []
    for view in told:
        part = parts[view.name] = _Part(_encode(view), now)
        found.append(msgspec.Raw(part.encoded))
    return tuple(found)


def _aged(part: _Part, now: float) -> Any:
    assert part.encoded.endswith(_JUST_DRAWN)
    if now - part.at < _YOUNG_S:
        return msgspec.Raw(part.encoded)
    return msgspec.Raw(b"%b%.3f}" % (part.encoded[: -len(_JUST_DRAWN)], now - part.at))
