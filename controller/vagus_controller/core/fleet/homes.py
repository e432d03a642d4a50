"""Finds which nodes share a home, and so share a router, a line and usually their power.

A node's home is its site. Nodes without a site name share a home if their tunnels connect over a LAN.
"""

from __future__ import annotations

from typing import Protocol

from vagus_controller.core.fleet.node import NodeState
from vagus_controller.models.labels import UNNAMED_HOME


class FleetNodes(Protocol):
    """What `Homes` and the watch of the line need of the `Fleet`, which owns both."""

    topology: int
    online_at: float
    offline_at: float
    homes: Homes

    @property
    def nodes(self) -> dict[str, NodeState]: ...

    def pairs(self) -> list[tuple[str, str]]: ...

    def site_of(self, node: str) -> str: ...

    def is_fresh(self, state: NodeState, now: float) -> bool: ...


class Homes:
    def __init__(self, fleet: FleetNodes) -> None:
        self._fleet = fleet
        self._topology = -1
        self._unnamed: dict[str, str] = {}

    def of(self, node: str) -> str:
        """Return the name of the node's home, or "" if the node has neither a site nor a known neighbour."""
        if self._topology != self._fleet.topology:
            self._topology, self._unnamed = self._fleet.topology, self._group_unnamed()
        return self._fleet.site_of(node) or self._unnamed.get(node, "")

    def are_apart(self, a: str, b: str) -> bool:
        """Return whether two nodes are known to be in different homes."""
        first, second = self._fleet.nodes[a], self._fleet.nodes[b]
        on_lan = first.on_lan.get(b), second.on_lan.get(a)
        if any(on_lan) or (self.of(a) and self.of(a) == self.of(b)):
            return False
        return bool(first.site and second.site) or False in on_lan

    def hears_outside(self, since: float) -> bool:
        """Return whether two different homes have reported after `since`. One of them is not the broker's home."""
        return self.are_several({name for name, state in self._fleet.nodes.items() if (state.report_at or 0.0) > since})

    def are_several(self, heard: set[str]) -> bool:
        """Return whether the nodes are known to be in more than one home."""
        named = sorted(filter(self._fleet.site_of, heard))
        pairs = (*((named[0], other) for other in named[1:]), *filter(heard.issuperset, self._fleet.pairs()))
        return any(self.are_apart(*pair) for pair in pairs)

    def had_uplink(self, since: float) -> bool:
        """Return whether the controller's own internet connection is known to have worked after `since`."""
        return self._fleet.online_at > since or self.hears_outside(since)

    def _group_unnamed(self) -> dict[str, str]:
        """Name each group of LAN neighbours after its first node."""
        unnamed = {name: state for name, state in self._fleet.nodes.items() if not state.site}
        neighbours: dict[str, set[str]] = {}
        for name, state in unnamed.items():
            for peer in (peer for peer, on_lan in state.on_lan.items() if on_lan and peer in unnamed):
                neighbours.setdefault(name, set()).add(peer)
                neighbours.setdefault(peer, set()).add(name)
        homes: dict[str, str] = {}
        for first in sorted(neighbours):
            waiting = [first]
            while waiting:
                if (node := waiting.pop()) not in homes:
                    homes[node] = UNNAMED_HOME + first
                    waiting += neighbours[node]
        return homes
