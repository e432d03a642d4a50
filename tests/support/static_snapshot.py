"""A test version of `Snapshot`, the controller's read-only view of the fleet, that serves a prepared `FleetView`."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.views import FleetView, NodeView, PairView


class StaticSnapshot:
    def __init__(self, fleet: FleetView) -> None:
        self._nodes = {node.name: node for node in fleet.nodes}
        self._pairs = {pair.nodes: pair for pair in fleet.pairs}
        self.head = replace(fleet, nodes=(), pairs=())
        self.names = list(self._nodes)
        self.pairs = list(self._pairs)

    def node(self, name: str) -> NodeView:
        return self._nodes[name]

    def pair(self, pair: Pair) -> PairView:
        return self._pairs[pair]

    def changed_since(self, since: int) -> tuple[Iterable[str], Iterable[Pair], int]:
        return self.names, self.pairs, since
