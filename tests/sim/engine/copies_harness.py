"""Test helper: a controller whose nodes report packet copies."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from sim.engine.engine_harness import NODES
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.models.views import CopiesView
from vagus_protocol.messages import Copies, PeerCopies


class CopiesHarness(PagingHarness):
    """At the start, every node is ready to copy packets for every peer, and has counted none."""

    def __init__(self, **failover: Any) -> None:
        super().__init__(**failover)
        for node in NODES:
            self.set_copies(node, Copies(peers=tuple(PeerCopies(peer=peer) for peer in NODES if peer != node)))
        self.run(1)

    def set_copies(self, node: str, copies: Copies | None) -> None:
        self.extra.setdefault(node, {})["copies"] = copies

    def set_peer(self, node: str, peer: str, **fields: Any) -> None:
        """Change what `node` reports about `peer`."""
        copies = self.extra[node]["copies"]
        peers = tuple(replace(entry, **fields) if entry.peer == peer else entry for entry in copies.peers)
        self.set_copies(node, replace(copies, peers=peers))

    def run(self, seconds: float, *, answering: bool = True) -> None:
        for _ in range(round(seconds)):
            super().run(1)
            self.answer()

    def copies(self, pair: str = "a--b") -> CopiesView:
        view = self.pair(pair).copies
        assert view is not None
        return view
