"""Keeps a relay's nftables table and the routes to other relays in place. `relay.py` builds them."""

from __future__ import annotations

import socket
from collections.abc import Collection, Mapping, Sequence
from ipaddress import IPv4Address
from math import inf
from time import monotonic

from vagus_agent.config import Network, PathConfig
from vagus_agent.failover.wireguard import endpoints, relay
from vagus_protocol.messages import Relayed

# The first and the longest pause, in seconds, between attempts to install the relay's nftables table. Retries back off,
# because each attempt makes the kernel run modprobe.
_MIN_BACKOFF_S, _MAX_BACKOFF_S = 5.0, 60.0


class RelayTable:
    """Installs and repairs the nftables table that makes this node a relay, and reads the table's counters.

    All methods block.
    """

    def __init__(self, path: PathConfig) -> None:
        self.carried: tuple[Relayed, ...] = ()
        self._path = path
        # The values that the last `reconcile` used for the table: the interface index, our tunnel address, and the
        # nodes that may use the relay. None until the first `reconcile` succeeds.
        self._installed: tuple[int, IPv4Address | None, Mapping[str, IPv4Address]] | None = None
        self._read_at = -inf
        self._error: OSError | None = None
        self._retry_at, self._backoff_s = -inf, _MIN_BACKOFF_S

    def reconcile(self, own: IPv4Address | None, members: Mapping[str, IPv4Address]) -> bool:
        """Install, update or remove the relay table. Return True if another program had removed it."""
        interface, now = self._path.interface, monotonic()
        wanted = socket.if_nametoindex(interface), own, members
        restored = False
        carried: tuple[Relayed, ...] = ()
        if own is None or len(members) < 2:
            if wanted != self._installed:
                relay.remove(interface)
        elif wanted != self._installed or (counts := relay.counters(interface, len(members))) is None:
            self._install(own, list(members.values()), now)
            restored = wanted == self._installed
        else:
            before, seconds = {entry.peer: entry.bytes for entry in self.carried}, now - self._read_at
            carried = tuple(
                Relayed(
                    path=self._path.name, peer=name, bytes=count, bps=max(count - before.get(name, 0), 0) // seconds
                )
                for name, count in zip(members, counts, strict=True)
                if count
            )
        self._installed, self._read_at, self.carried = wanted, now, carried
        return restored

    def _install(self, own: IPv4Address, members: Sequence[IPv4Address], now: float) -> None:
        self.carried = ()
        if self._error is not None and now < self._retry_at:
            raise OSError(*self._error.args)
        try:
            relay.install(self._path.interface, endpoints.aliases(own), members)
        except OSError as error:
            self._error, self._retry_at = error, now + self._backoff_s
            self._backoff_s = min(2 * self._backoff_s, _MAX_BACKOFF_S)
            raise
        self._error, self._backoff_s = None, _MIN_BACKOFF_S


def sync_relay_routes(
    interface: str, source: IPv4Address, wanted: Collection[Network], stale: Collection[Network], mtu: int
) -> list[Network]:
    """Add routes into the tunnel for the `wanted` networks of relays, and remove the routes for the `stale` networks.

    Return the wanted networks that had no route before.
    """
    added = [network for network in wanted if relay.add_route(interface, network, source, mtu)]
    for network in stale:
        relay.remove_route(interface, network)
    return added
