"""Test helpers: real probers on a simulated network that delays and loses packets, in virtual time."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec

from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, ProbeConfig
from vagus_agent.links.link import LinkChange
from vagus_agent.links.prober import ProbeDatagram, Prober
from vagus_protocol.messages import LinkState

KEY = b"k" * 32
UP, DOWN, SUSPECT, DEGRADED, UNKNOWN = (
    LinkState.UP,
    LinkState.DOWN,
    LinkState.SUSPECT,
    LinkState.DEGRADED,
    LinkState.UNKNOWN,
)


def config(node: str, peers: tuple[str, ...], **probe: float) -> Config:
    return Config(
        fleet="test",
        node=node,
        addresses=(),
        paths=(PathConfig(name="overlay", interface="o"), PathConfig(name="backup", interface="b")),
        mqtt=MqttConfig(brokers=()),
        keys_file="",
        peers=tuple(Peer(name=name, addresses=()) for name in peers),
        probe=msgspec.structs.replace(ProbeConfig(), **probe),
    )


@dataclass
class ProbeNetwork:
    """Connects the nodes' probers over paths with delay and loss. Time jumps from one event to the next."""

    nodes: tuple[str, ...]
    seed: int = 0
    delay: Callable[[str, str, str], float] = lambda sender, to, path: 0.001
    lost: Callable[[str, str, str], bool] = lambda sender, to, path: False
    stalled_until: dict[str, float] = field(default_factory=dict)
    now: float = 1000.0
    changes: list[tuple[str, LinkChange]] = field(default_factory=list)
    sent: int = 0

    def __post_init__(self) -> None:
        self.random = random.Random(self.seed)
        self.probers = {
            node: Prober(
                config(node, tuple(n for n in self.nodes if n != node)), KEY, index + 1, self.now, self.random.random()
            )
            for index, node in enumerate(self.nodes)
        }
        self._queue: list[tuple[float, int, str, str, str, bytes]] = []
        self._count = 0
        self.waiting: dict[str, list[tuple[float, str, str, bytes]]] = {node: [] for node in self.nodes}
        self.due = dict.fromkeys(self.nodes, self.now)

    def transmit(self, sender: str, sends: list[ProbeDatagram]) -> None:
        for send in sends:
            self.sent += 1
            if self.lost(sender, send.peer, send.path):
                continue
            self._count += 1
            at = self.now + self.delay(sender, send.peer, send.path)
            heapq.heappush(self._queue, (at, self._count, send.peer, sender, send.path, send.data))

    def run_iteration(self, node: str) -> None:
        prober = self.probers[node]
        for at, sender, path, data in self.waiting[node]:
            self.transmit(node, prober.on_datagram(data, sender, path, at, self.now, self.now - at))
        self.waiting[node].clear()
        # As in links/udp.py, poll the prober only if a received datagram changed its next deadline (`stale`), or if
        # that deadline has passed.
        if not prober.stale and self.now < self.due[node]:
            return
        self.transmit(node, prober.poll(self.now))
        self.due[node] = prober.deadline
        self.changes += [(node, change) for change in prober.changes]
        prober.changes.clear()

    def verify(self, node: str, peer: str, path: str) -> None:
        self.probers[node].verify(peer, path, self.now)
        self.due[node] = self.now

    def measure(self, node: str, peer: str, path: str) -> None:
        self.probers[node].measure(peer, path, self.now)
        self.due[node] = self.now

    def doubt(self, node: str, peer: str, path: str) -> None:
        self.probers[node].on_doubt(peer, path, self.now)
        self.due[node] = self.now

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while True:
            wake = {node: max(due, self.stalled_until.get(node, 0.0)) for node, due in self.due.items()}
            node = min(wake, key=wake.__getitem__)
            arrival = self._queue[0][0] if self._queue else float("inf")
            if min(arrival, wake[node]) > end:
                self.now = end
                return
            if arrival <= wake[node]:
                at, _, to, sender, path, data = heapq.heappop(self._queue)
                self.now = max(self.now, at)
                self.waiting[to].append((at, sender, path, data))
                if self.stalled_until.get(to, 0.0) <= self.now:
                    self.run_iteration(to)
            else:
                self.now = max(self.now, wake[node])
                self.run_iteration(node)

    def state(self, node: str, peer: str, path: str) -> LinkState:
        return next(link for link in self.probers[node].links if (link.peer, link.path) == (peer, path)).state

    def down_changes(self, path: str = "overlay") -> list[tuple[str, LinkChange]]:
        return [(node, change) for node, change in self.changes if change.new is DOWN and change.link.path == path]


def healthy_network(seed: int = 0, nodes: tuple[str, ...] = ("a", "b")) -> ProbeNetwork:
    network = ProbeNetwork(nodes, seed)
    network.run(3)
    assert all(link.state is UP for prober in network.probers.values() for link in prober.links)
    network.changes.clear()
    return network
