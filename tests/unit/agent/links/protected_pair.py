"""Simulates two nodes whose traffic is protected by packet copies."""

from __future__ import annotations

from collections.abc import Collection

from unit.agent.links.network_harness import ProbeNetwork
from vagus_agent.failover.selection import reflex
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.prober import ProbeDatagram
from vagus_protocol.probe import MAX_PACKET

PEER_OF = {"a": "b", "b": "a"}
# The kernel reports unanswered traffic after 0.15 s, when it sends the next packet.
DOUBT_S = 0.2


class ProtectedPair(ProbeNetwork):
    """The nodes a and b, whose agents set their probe intervals once a second.

    `copying` names the nodes that copy their packets. `watching` and `busy` name the nodes that see traffic.
    """

    def __init__(self, seed: int = 0, rtt_s: float = 0.002) -> None:
        super().__init__(("a", "b"), seed, delay=lambda *_: rtt_s / 2)
        self.copying: Collection[str] = "ab"
        self.watching: Collection[str] = "ab"
        self.busy: Collection[str] = ""
        self.drops_large_packets = False
        self._pace_at = self.now
        for prober in self.probers.values():
            prober.wide_bytes = {"overlay": 1232, "backup": 1372}

    def transmit(self, sender: str, sends: list[ProbeDatagram]) -> None:
        if self.drops_large_packets:
            sends = [send for send in sends if send.path != "overlay" or len(send.data) <= MAX_PACKET]
        super().transmit(sender, sends)

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._pace_at <= end:
            super().run(self._pace_at - self.now)
            self._pace_at += 1.0
            for node, peer in PEER_OF.items():
                watched, busy, protected = (
                    [peer] if node in nodes else [] for nodes in (self.watching, self.busy, self.copying)
                )
                self.probers[node].set_pace(watched, {peer: "overlay"}, self.now, busy, protected)
                self.due[node] = self.now
        super().run(end - self.now)

    def settle(self) -> ProtectedPair:
        self.run(60 + self.random.uniform(0, 4))
        self.changes.clear()
        return self

    def overlay(self, node: str) -> LinkMonitor:
        return self.probers[node].links[0]

    def intervals(self) -> list[float]:
        return [self.overlay(node).schedule.idle_interval for node in "ab"]

    def cut(self, senders: Collection[str] = "ab") -> float:
        self.lost = lambda sender, to, path: path == "overlay" and sender in senders
        return self.now

    def detection_s(self, cut_at: float) -> float:
        """Return the seconds from the cut until both ends had marked the overlay down."""
        assert {node for node, _ in self.down_changes()} == {"a", "b"}
        return max(change.at for _, change in self.down_changes()) - cut_at

    def uses_permit(self, node: str) -> bool:
        links = self.probers[node].links
        return reflex.decide("orphaned", False, PEER_OF[node], links, "overlay", None, permitted=True) is not None
