"""Simulates the paths between nodes, with cuts, delay and loss in each direction.

A wire is one direction of one path between two nodes. If a node's interface for a path is removed, all its wires on
that path are cut, and its kernel knows it.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass

Wire = tuple[str, str, str]  # A wire as (from, to, path).
_MAX_NORMAL_DELAY_S = 0.02
_DELAYS = {"overlay": 0.005}


@dataclass
class WireCondition:
    cut: bool = False
    loss: float = 0.0
    delay: float = 0.01
    # The fractions of packets that are reordered and that are duplicated.
    reorder: float = 0.0
    duplicate: float = 0.0
    # True if the packets travel through a relay, as with Tailscale's DERP.
    relayed: bool = False
    # A fault that small probes do not reveal: "black-hole" (large packets are lost) or "blocked" (a port is closed). ""
    # means that it was repaired, and None that there never was one.
    defect: str | None = None

    @property
    def impaired(self) -> bool:
        return bool(
            self.cut or self.loss or self.delay > _MAX_NORMAL_DELAY_S or self.reorder or self.relayed or self.defect
        )


class SimNetwork:
    def __init__(self, nodes: Iterable[str], paths: Iterable[str], rng: random.Random, distance_s: float = 0.0) -> None:
        """Create healthy wires between all nodes. `distance_s` is added to the delay of every packet."""
        self._distance_s = distance_s
        self.nodes, self.paths = tuple(nodes), tuple(paths)
        self._rng = rng
        self.wires = {
            (a, b, path): WireCondition(delay=_DELAYS.get(path, 0.012))
            for a in self.nodes
            for b in self.nodes
            for path in self.paths
            if a != b
        }
        # Maps (node, path) to whether the interface exists.
        self.interfaces = {(node, path): True for node in self.nodes for path in self.paths}
        # Maps a node to a function that returns the path of its ordinary traffic to a peer, or "" if there is none.
        self.routes: dict[str, Callable[[str], str]] = {}
        # The (sender, receiver) whose pings the access rules refuse. Probes still pass, as replies to the receiver's.
        self.refused: set[tuple[str, str]] = set()
        # Maps (node, peer) to the machine that last used the peer's WireGuard key, and now gets the node's packets.
        self.endpoints: dict[tuple[str, str], str] = {}
        # Each watcher is called with the two nodes and the path whenever a wire's condition changes.
        self.watchers: list[Callable[[str, str, str], None]] = []

    def change(self, wire: Wire, **changes: object) -> None:
        condition = self.wires[wire]
        for name, value in changes.items():
            setattr(condition, name, value)
        self._notify_watchers(*wire)

    def set_interface(self, node: str, path: str, present: bool) -> None:
        self.interfaces[node, path] = present
        for other in self.nodes:
            if other != node:
                self._notify_watchers(node, other, path)

    def carries(self, a: str, b: str, path: str) -> bool:
        """Return whether a packet from `a` can reach `b` over `path`."""
        return not self.wires[a, b, path].cut and self.interfaces[a, path] and self.interfaces[b, path]

    def passes(self, a: str, b: str, path: str) -> bool:
        """Return whether one packet gets through, applying the wire's random loss on top of `carries`."""
        loss = self.wires[a, b, path].loss
        return self.carries(a, b, path) and (not loss or self._rng.random() >= loss)

    def both_ways(self, a: str, b: str, path: str) -> bool:
        return self.carries(a, b, path) and self.carries(b, a, path)

    def delivers(self, a: str, b: str) -> bool:
        """Return whether ordinary traffic from `a` reaches `b`."""
        path = self.routes[a](b) if a in self.routes else ""
        return bool(path) and self.carries(a, b, path)

    def tailscale_connects(self, a: str, b: str) -> bool:
        """Return whether Tailscale's own ping from `a` is answered. It ignores routes and access rules."""
        return b in self.routes and bool(self.routes[b](a)) and self.both_ways(a, b, "overlay")

    def impaired(self, a: str, b: str, path: str) -> bool:
        """Return whether the link has any fault in either direction."""
        present = self.interfaces[a, path] and self.interfaces[b, path]
        return not present or self.wires[a, b, path].impaired or self.wires[b, a, path].impaired

    def loss(self, a: str, b: str, path: str) -> float:
        """Return the probability that a probe or its reply is lost."""
        out, back = self.wires[a, b, path].loss, self.wires[b, a, path].loss
        return 1 - (1 - out) * (1 - back)

    def delay(self, a: str, b: str, path: str) -> float:
        """Return the delay of the next packet in seconds, including jitter."""
        condition = self.wires[a, b, path]
        jitter = 1 + 0.2 * self._rng.random()
        if condition.reorder and self._rng.random() < condition.reorder:
            jitter += 3
        return self._distance_s + condition.delay * jitter

    def _notify_watchers(self, a: str, b: str, path: str) -> None:
        for watcher in self.watchers:
            watcher(a, b, path)
