"""Caches the JSON that stream clients last received for each node and pair.

A full snapshot for a new client reuses this JSON, so no node or pair is encoded twice.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from vagus_controller.models.views import FleetChange, FleetView, NodeView, Pair, PairView

_encode = msgspec.json.Encoder().encode
# The JSON of a node or pair ends with the age of its data, which is 0.0 when it is encoded. `_with_age` updates the age
# by replacing these last bytes, so that the whole object need not be encoded again.
_ZERO_AGE_SUFFIX: Final = b"0.0}"
# Cached data younger than this many seconds is sent with an age of zero. More precision is not useful, because this is
# also the shortest interval between the stream's updates.
_MIN_AGE_S: Final = 0.25


class _EncodedView(NamedTuple):
    encoded: bytes
    at: float


class SnapshotCache:
    def __init__(self) -> None:
        self._nodes: dict[str, _EncodedView] = {}
        self._pairs: dict[str, _EncodedView] = {}

    def apply(self, change: FleetChange, now: float) -> FleetChange:
        """Cache the nodes and pairs in `change`, and return a copy of `change` that holds them as encoded JSON."""
        for name in change.gone_nodes:
            self._nodes.pop(name, None)
        for name in change.gone_pairs:
            self._pairs.pop(name, None)
        return replace(
            change,
            nodes=_encode_and_store(self._nodes, change.nodes, now),
            pairs=_encode_and_store(self._pairs, change.pairs, now),
        )

    def full_snapshot(self, head: FleetView, names: Iterable[str], pairs: Iterable[Pair], now: float) -> FleetView:
        """Assemble a full snapshot from the cache. All of `names` and `pairs` must already be cached."""
        return replace(
            head,
            nodes=tuple(_with_age(self._nodes[name], now) for name in names),
            pairs=tuple(_with_age(self._pairs["--".join(pair)], now) for pair in pairs),
        )


def _encode_and_store(parts: dict[str, _EncodedView], views: Iterable[NodeView | PairView], now: float) -> Any:
    """Encode the views, store them in `parts`, and return them as raw JSON."""
    encoded = []
    for view in views:
        part = parts[view.name] = _EncodedView(_encode(view), now)
        encoded.append(msgspec.Raw(part.encoded))
    return tuple(encoded)


def _with_age(part: _EncodedView, now: float) -> Any:
    assert part.encoded.endswith(_ZERO_AGE_SUFFIX)
    if now - part.at < _MIN_AGE_S:
        return msgspec.Raw(part.encoded)
    return msgspec.Raw(b"%b%.3f}" % (part.encoded[: -len(_ZERO_AGE_SUFFIX)], now - part.at))
