"""Numbers and encodes this node's probes and echoes."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from vagus_agent.config import Config
from vagus_agent.links.lag import LoopLag
from vagus_agent.links.probed_peer import ProbedPeer
from vagus_agent.overlay.peer_list import Listing
from vagus_protocol.messages import LinkState
from vagus_protocol.probe import (
    MOVE_OFFER,
    TAILNET_VIEW,
    Kind,
    Packet,
    make_boot,
    name_hash,
    pack,
    path_hash,
)

# A probe's sequence number and its send time in microseconds. Its echo repeats both.
_ProbeId = tuple[int, int]


class ProbeDatagram(Struct, frozen=True):
    """A datagram to send to `peer` over `path`.

    If `pinned` is True, the datagram is forced through the path's interface. Otherwise the kernel routes the datagram
    like application traffic.
    """

    peer: str
    path: str
    data: bytes
    pinned: bool = True
    # The IP version (4 or 6) of a datagram that the kernel routes. 0 means the version that probes normally use.
    family: int = 0


_TAILNET_STATES: Final = {Listing.LISTED: LinkState.UP, Listing.SELF_OUTSIDE: LinkState.DOWN}


class PacketWriter:
    def __init__(self, config: Config, key: bytes, boot: int, lag: LoopLag) -> None:
        self.boot = make_boot(boot)
        self._own_hash, self._key, self._lag, self._seq = name_hash(config.node), key, lag, 0
        self._path_hashes = {path.name: path_hash(path.name) for path in config.paths}

    def next_id(self, now: float) -> _ProbeId:
        self._seq = (self._seq + 1) & 0xFFFFFFFF
        return self._seq, int(now * 1e6)

    def probe(
        self, peer: ProbedPeer, path: str, probe_id: _ProbeId, flags: int = 0, interval: float = 0.0, size: int = 0
    ) -> ProbeDatagram:
        """Return a probe, which is a full-size one if it has a `size`. The peer counts only those with an interval."""
        packet = self._packet(Kind.WIDE if size else Kind.PROBE, peer, probe_id, flags, interval)
        return ProbeDatagram(peer.name, path, pack(packet, self._key, size))

    def echo(self, peer: ProbedPeer, path: str, probe: Packet, hold: float) -> ProbeDatagram:
        hold_us, schedule = min(int(max(hold, 0.0) * 1e6), 0xFFFFFFFF), peer.links[path].schedule
        interval = schedule.wants_s or schedule.idle_interval
        packet = self._packet(Kind.ECHO, peer, (probe.seq, probe.sent_us), hold_us, interval, len(probe.views))
        return ProbeDatagram(peer.name, path, pack(packet, self._key))

    def _packet(
        self, kind: Kind, peer: ProbedPeer, probe_id: _ProbeId, hold_us: int, interval: float, views: int = 8
    ) -> Packet:
        seq, sent_us = probe_id
        states = tuple([(self._path_hashes[name], link.reported_state) for name, link in peer.links.items()])
        for link in peer.links.values():
            if link.has_listing and link.state is LinkState.DOWN:
                states += ((TAILNET_VIEW, _TAILNET_STATES.get(link.listing, LinkState.UNKNOWN)),)
            if link.wait is not None and link.wait.offers_move and link.awaits_first_answer:
                states += (MOVE_OFFER,)
        states = states[:views]
        lag_ms, interval_ms = int(self._lag.allowance_s * 1000), min(round(interval * 1000), 0xFFFF)
        return Packet(kind, self._own_hash, peer.hash, self.boot, seq, sent_us, hold_us, lag_ms, interval_ms, states)
