"""Computes which peers a WireGuard interface should have, and how they differ from the installed peers.

The agent changes only the peers that it owns. The agent owns a peer if it created the peer, or if the peer's key is in
the agent's settings file.

All other peers must keep their allowed IPs. When a network is added to one peer, WireGuard removes that network from
any other peer. The agent therefore never adds a network that belongs to a peer that it does not own.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from ipaddress import ip_network
from typing import NamedTuple

from vagus_agent.base.kernel.entries import PeerChange, PeerState
from vagus_agent.config import Address, Network, PathConfig, Peer
from vagus_agent.links.local_addresses import is_alias


class WantedPeer(NamedTuple):
    allowed: frozenset[Network]
    keepalive_s: int


def allowed_ips(peer: Peer, path: PathConfig) -> frozenset[Network]:
    return _host_networks(*peer.via.get(path.name, ()), *peer.addresses).union(peer.prefixes)


@lru_cache(maxsize=256)
def _host_networks(*addresses: Address) -> frozenset[Network]:
    return frozenset(map(ip_network, addresses))


def owned_keys(
    previously_owned: Collection[str],
    peers: Iterable[Peer],
    in_file: Collection[str],
    path: PathConfig,
    installed: Mapping[str, PeerState],
) -> set[str]:
    """Return the keys of the peers that the agent may add, change and remove.

    `in_file` holds the names of the peers that are defined in the settings file.
    """
    named, manual = set[str](), set[Network]()
    for peer in peers:
        tunnel = peer.tunnels.get(path.name)
        if tunnel is None:
            if peer.name in in_file:
                # The settings file lists this peer without a `tunnels` entry for the path. The operator therefore
                # manages the WireGuard peer by hand, even if the agent created the WireGuard peer earlier.
                manual.update(map(ip_network, peer.addresses))
        elif peer.name in in_file or tunnel.key not in installed:
            named.add(tunnel.key)
        elif path.tunnel is not None and _without_aliases(installed[tunnel.key].allowed) == allowed_ips(peer, path):
            # This peer is already on our interface, with exactly the allowed IPs that we would set. Assume that we
            # created the peer and lost the record, for example because the disk was read-only.
            named.add(tunnel.key)
    return named | {key for key in previously_owned if key in installed and manual.isdisjoint(installed[key].allowed)}


def _without_aliases(networks: Iterable[Network]) -> set[Network]:
    return {network for network in networks if not is_alias(network.network_address)}


def plan_changes(
    installed: Mapping[str, PeerState], wanted: Mapping[str, WantedPeer], owned: Collection[str]
) -> Iterator[PeerChange]:
    foreign = {network for key, state in installed.items() if key not in owned for network in state.allowed}
    for key in sorted(owned):
        state, peer = installed.get(key), wanted.get(key)
        if peer is None:
            if state is not None:
                yield PeerChange(key, remove=True)
        elif state is None or state.allowed != peer.allowed - foreign:
            yield PeerChange(key, peer.allowed - foreign, peer.keepalive_s)
        elif state.keepalive_s != peer.keepalive_s:
            # Leave the allowed IPs alone, because replacing them drops packets for a moment.
            yield PeerChange(key, keepalive_s=peer.keepalive_s)
