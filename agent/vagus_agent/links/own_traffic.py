"""Counts vagus's own TCP traffic, which is no reason to probe a peer more often: reports, and downloads of releases."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from itertools import chain
from typing import Final

from vagus_agent.base.kernel.connections import SocketTraffic
from vagus_agent.config import Config, Peer
from vagus_protocol.upgrades import DEFAULT_PORT as DOWNLOAD_PORT

# The most bytes that the headers of TCP, IPv6 and WireGuard add to a segment in a tunnel's counters.
_SEGMENT_BYTES: Final = 120


def socket_filter(config: Config) -> Callable[[int, int, int], bool]:
    """Return a function that recognises vagus's sockets by their local port, remote port and user."""
    brokers, agent_user = {broker.port for broker in config.mqtt.brokers}, os.geteuid()

    def is_own(local: int, remote: int, user: int) -> bool:
        # Other programs on this machine may use the same broker.
        return DOWNLOAD_PORT in (local, remote) or local in brokers or (remote in brokers and user == agent_user)

    return is_own


class OwnTraffic:
    def __init__(self) -> None:
        # The bytes so far, for each address of each peer.
        self._carried: dict[bytes, int] = {}
        self._sockets: dict[tuple[bytes, bytes], SocketTraffic] = {}

    def bytes_to(self, peer: Peer, path: str) -> int:
        """Return how many of the bytes that the path's tunnel has counted for the peer were vagus's own."""
        return sum(self._carried.get(address.packed, 0) for address in {*peer.addresses, *peer.via.get(path, ())})

    def update(self, sockets: Iterable[SocketTraffic], peers: Iterable[Peer]) -> set[bytes]:
        """Record the open sockets, and return the remote addresses to which any has retransmitted since last time."""
        addresses = (address.packed for peer in peers for address in chain(peer.addresses, *peer.via.values()))
        self._carried = {address: self._carried.get(address, 0) for address in addresses}
        before = self._sockets
        self._sockets = {(each.remote, each.cookie): each for each in sockets if each.remote in self._carried}
        retransmitted = set()
        for key, current in self._sockets.items():
            last = before.get(key) or current._replace(payload=0, segments=0)
            self._carried[current.remote] += max(_tunnel_bytes(current) - _tunnel_bytes(last), 0)
            if current.is_retransmitting or current.retransmitted > last.retransmitted:
                retransmitted.add(current.remote)
        return retransmitted


def _tunnel_bytes(socket: SocketTraffic) -> int:
    resent = socket.payload * socket.retransmitted // max(socket.segments, 1)
    return socket.payload + resent + _SEGMENT_BYTES * socket.segments
