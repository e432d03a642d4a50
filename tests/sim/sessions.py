"""Runs the real probers over an overlay that behaves like Tailscale: an idle pair needs a handshake first.

A handshake is repeated every 5 s. It fails if a packet is lost, or if both ends start one at the same time. The first
packets after it take the relay, which is slower. While the relay is down, a handshake passes only if both ends have
just searched for a direct way. Tailscale does that by itself when it repeats a handshake.
"""

from __future__ import annotations

import math
import random
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from sim.links import LinkOwner, ProbedLinks
from sim.network import SimNetwork
from sim.scheduler import Scheduler
from vagus_agent.links.prober import ProbeDatagram, Prober

OVERLAY = "overlay"
# Tailscale pings a peer until this many seconds after the last packet. WireGuard's keys last longer.
_ACTIVE_S, _KEYS_S = 45.0, 120.0
_RETRY_S, _RETRY_JITTER_S = 5.0, 0.334
_PACKET_BYTES = 128
_STATUS_S = 30.0
_DETOUR_S, _RELAY_DELAY_S = 1.0, 0.08


@dataclass
class Session:
    opened_at: float = -math.inf
    used_at: float = -math.inf
    # The seconds for which Tailscale has been pinging.
    active_s: float = 0.0
    # The bytes that the tunnel has carried.
    total: int = 0
    # The number of handshakes that are yet to be lost.
    stalls: int = 0
    # Until then, the two ends have different keys, and lose every packet.
    broken_until: float = -math.inf
    # When each end last began a handshake, and the packets that wait for it.
    begun_at: dict[str, float] = field(default_factory=dict)
    waiting: list[tuple[str, ProbeDatagram]] = field(default_factory=list)
    # The end that has begun the pair's traffic. The other end sees that traffic only once a packet can arrive.
    caller: str = ""
    # When each end last searched for a direct way.
    searched_at: dict[str, float] = field(default_factory=dict)


class SessionLinks(ProbedLinks):
    """Only the pairs in `busy` have traffic. Every node copies packets."""

    def __init__(self, scheduler: Scheduler, network: SimNetwork, rng: random.Random) -> None:
        super().__init__(scheduler, network, rng)
        self.sessions: defaultdict[frozenset[str], Session] = defaultdict(Session)
        self.busy: set[frozenset[str]] = set()
        self.has_relay = True

    def start_traffic(self, node: str, peer: str) -> None:
        self.busy.add(frozenset((node, peer)))
        self.sessions[frozenset((node, peer))].caller = node
        self._begin_handshake(node, peer)
        self._report_first_packet(node, peer)
        self._watch_silence(node, peer)

    def send_slight_traffic(self, node: str, peer: str) -> None:
        """Send too little for the pair to count as busy."""
        self._begin_handshake(node, peer)
        session = self.sessions[frozenset((node, peer))]
        session.total += _PACKET_BYTES
        session.used_at = self._scheduler.now if self._is_open(node, peer) else session.used_at
        self._report_first_packet(node, peer)

    def _report_first_packet(self, node: str, peer: str) -> None:
        if node in self._owners and self._is_protected(node, peer) and peer in self._probers[node].sleepers.allowed:
            self._probers[node].on_first_packet(peer, self._owners[node].paths()[peer], self._owners[node].process.now)
            self.wake(node)

    def search_direct_way(self, node: str, peer: str) -> None:
        self.sessions[frozenset((node, peer))].searched_at[node] = self._scheduler.now

    def start(self, owner: LinkOwner) -> Prober:
        owner.process.after(_STATUS_S, self._read_status, owner)
        return super().start(owner)

    def _read_status(self, owner: LinkOwner) -> None:
        node = owner.config.node
        totals = {peer: self.sessions[frozenset((node, peer))].total for peer in owner.core.links.by_peer}
        owner.core.on_tunnel_bytes(OVERLAY, totals, owner.process.now)
        owner.process.after(_STATUS_S, self._read_status, owner)

    def _has_traffic(self, node: str, peer: str) -> bool:
        pair = frozenset((node, peer))
        if pair not in self.busy:
            return False
        is_called = self.sessions[pair].caller == peer and peer in self._owners
        return not is_called or self._is_open(node, peer) or self._owners[peer].paths()[node] != OVERLAY

    def _can_copy(self, node: str) -> bool:
        return True

    def _is_silent(self, node: str, peer: str) -> bool:
        waits = self._has_traffic(node, peer) and self._owners[node].paths()[peer] == OVERLAY
        return super()._is_silent(node, peer) or (waits and not self._is_open(node, peer))

    def _is_open(self, node: str, peer: str) -> bool:
        return self._scheduler.now - self.sessions[frozenset((node, peer))].used_at < _KEYS_S

    def send(self, node: str, sends: Sequence[ProbeDatagram]) -> None:
        now = self._scheduler.now
        for send in sends:
            path = send.path if send.pinned else self._owners[node].paths()[send.peer]
            session = self.sessions[frozenset((node, send.peer))]
            if path != OVERLAY or not self.network.interfaces[node, path]:
                super().send(node, [send])
            elif now < session.broken_until:
                continue
            elif not self._is_open(node, send.peer):
                session.waiting.append((node, send))
                self._begin_handshake(node, send.peer)
            else:
                session.active_s += min(now - session.used_at, _ACTIVE_S)
                session.used_at, session.total = now, session.total + _PACKET_BYTES
                if now - session.opened_at < _DETOUR_S:
                    self._scheduler.after(_RELAY_DELAY_S, self._send_later, node, send)
                else:
                    super().send(node, [send])

    def _send_later(self, node: str, send: ProbeDatagram) -> None:
        if node in self._owners:
            super().send(node, [send])

    def _begin_handshake(self, node: str, peer: str) -> None:
        session, now = self.sessions[frozenset((node, peer))], self._scheduler.now
        if self._is_open(node, peer) or now - session.begun_at.get(node, -math.inf) < _RETRY_S:
            return
        session.begun_at[node] = now
        self._scheduler.after(_RETRY_S + self._rng.uniform(0.001, _RETRY_JITTER_S), self._retry, node, peer)
        is_direct = all(now - session.searched_at.get(end, -math.inf) < _RETRY_S for end in (node, peer))
        if not (self.has_relay or is_direct):
            return
        if session.stalls:
            session.stalls -= 1
        elif self.network.passes(node, peer, OVERLAY) and self.network.passes(peer, node, OVERLAY):
            delay = self.network.delay(node, peer, OVERLAY)
            self._scheduler.after(2 * delay, self._finish_handshake, node, peer, now, delay)

    def _retry(self, node: str, peer: str) -> None:
        session = self.sessions[frozenset((node, peer))]
        del session.waiting[:-32]
        if self._has_traffic(node, peer) or any(sender == node for sender, _ in session.waiting):
            session.searched_at = dict.fromkeys((node, peer), self._scheduler.now)
            self._begin_handshake(node, peer)

    def _finish_handshake(self, node: str, peer: str, begun_at: float, delay: float) -> None:
        session = self.sessions[frozenset((node, peer))]
        if self._is_open(node, peer) or abs(session.begun_at.get(peer, -math.inf) - begun_at) < delay:
            return
        session.opened_at = session.used_at = self._scheduler.now
        session.active_s += _ACTIVE_S
        waiting, session.waiting = session.waiting, []
        for sender, send in waiting:
            if sender in self._owners:
                self.send(sender, [send])
