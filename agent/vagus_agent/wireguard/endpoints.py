"""Classifies the addresses of WireGuard endpoints: how good an address is, and whether it may be used.

This module also computes *aliases*. An alias is the address at which a node is reached through one particular relay.
Each relay has its own network of aliases inside the reserved range 240.0.0.0/4, with one alias for each IPv4 tunnel
address.

A packet for a node's alias is routed through the tunnel to the relay. The relay forwards the packet to that node, with
the sender's alias as the source address (see `relay.py`).
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Interface, ip_network
from typing import Final, NamedTuple

from vagus_agent.config import Address, Config, Network, PathConfig
from vagus_protocol.messages import Transport

LocalAddress = IPv4Interface | IPv6Interface

_ALIASES: Final = IPv4Network("240.0.0.0/4")
# The number of networks in 240.0.0.0/4 that relays can use. Each relay gets one /16, from 240.0.0.0 up to 254.255.0.0.
_ALIAS_NETWORKS: Final = 15 * 256
_PRIVATE: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))
# Name prefixes of overlay and pod network interfaces. The backup must not run through them, or it would fail together
# with the overlay.
_OVERLAY_PREFIXES: Final = ("tailscale", "cni", "flannel", "cali", "cilium", "kube-", "tunl", "vxlan.", "weave")
# Name prefixes of interfaces whose addresses cannot be reached from the LAN.
_INTERNAL_PREFIXES: Final = ("lo", "docker", "podman", "virbr", "lxcbr", "lxdbr", "wg", "tun", "zt", "nebula")
_MAX_LOCAL: Final = 4
# `ip_network` formats an address and parses it again, which is slow.
_host_network: Final = lru_cache(maxsize=256)(ip_network)
# The transport of each `Rank`.
_TRANSPORTS: Final = (Transport.LAN, Transport.DIRECT, Transport.DIRECT, Transport.RELAYED)


class Rank(IntEnum):
    """The quality of an endpoint. Lower values are preferred."""

    LAN = 0
    IPV6 = 1
    DIRECT = 2
    RELAYED = 3

    @property
    def transport(self) -> Transport:
        return _TRANSPORTS[self]


class Aliases(NamedTuple):
    """The addresses that nodes use to reach each other through one relay.

    Each tunnel address in `members` has a matching address in `network`, called its alias. When a packet is sent to a
    node's alias, the relay forwards the packet to that node's tunnel address.
    """

    members: IPv4Network
    network: IPv4Network

    def alias_for(self, member: IPv4Address | None) -> IPv4Address | None:
        if member is None or member not in self.members:
            return None
        return self.network[int(member) - int(self.members.network_address)]


def aliases(relay: IPv4Address) -> Aliases:
    """Return the addresses that nodes use to reach each other through a relay. `relay` is its tunnel address.

    The result depends only on `relay`, so all nodes and all releases compute the same addresses.
    """
    base = int(_ALIASES.network_address) + (int(relay) % _ALIAS_NETWORKS << 16)
    return Aliases(IPv4Network((relay, 16), strict=False), IPv4Network((base, 16)))


def is_alias(address: Address) -> bool:
    return address in _ALIASES


def is_private(address: Address) -> bool:
    return any(address in network for network in _PRIVATE)


def first_ipv4(addresses: Iterable[Address]) -> IPv4Address | None:
    return next((address for address in addresses if address.version == 4), None)


def rank(address: Address, local: Iterable[LocalAddress]) -> Rank:
    if is_alias(address):
        return Rank.RELAYED
    if is_private(address):
        return Rank.LAN
    if address.version == 4:
        return Rank.DIRECT
    return Rank.LAN if any(address in own.network for own in local) else Rank.IPV6


def forbidden_networks(config: Config, path: PathConfig) -> tuple[Network, ...]:
    """Return the networks in which a peer's endpoint must not lie.

    An endpoint there would make the tunnel run through the overlay or through itself.
    """
    overlay = config.tailscale.path if config.tailscale is not None else config.paths[0].name
    return (
        *(network for other in config.paths if other.name in (overlay, path.name) for network in other.networks),
        *(config.roster.networks if config.roster is not None else ()),
        *map(_host_network, config.addresses),
        *(_host_network(address) for peer in config.peers for address in peer.addresses),
    )


def is_usable(address: Address, forbidden: Iterable[Network]) -> bool:
    """Return whether `address` may be used as a peer's direct endpoint."""
    if address.version == 6 and (address.ipv4_mapped is not None or address.scope_id is not None):
        return False
    special = address.is_unspecified or address.is_loopback or address.is_multicast or address.is_link_local
    return not special and not is_alias(address) and not any(address in network for network in forbidden)


def overlay_sources(path: PathConfig, interfaces: Iterable[tuple[str, LocalAddress]]) -> frozenset[Address]:
    """Return this node's addresses on overlay interfaces, on pod interfaces and on the tunnel itself.

    If the kernel chooses one of these source addresses for a ping, the ping would not travel directly over the LAN or
    the internet.
    """
    return frozenset(
        own.ip for device, own in interfaces if device == path.interface or device.startswith(_OVERLAY_PREFIXES)
    )


def has_own_uplink(config: Config, path: PathConfig) -> bool:
    """Return whether the tunnel must stay on its own internet connection, because it is metered or one of several."""
    return path.metered or sum(other.tunnel is not None or other.endpoint != "" for other in config.paths) > 1


def local_addresses(
    config: Config, path: PathConfig, interfaces: Iterable[tuple[str, LocalAddress]], version: int
) -> list[LocalAddress]:
    """Return this node's addresses that peers may try as endpoints.

    The list is empty if the tunnel has its own internet connection. A peer that used a local address could move the
    tunnel to a different connection.
    """
    if has_own_uplink(config, path):
        return []
    paths, networks = {other.interface for other in config.paths}, forbidden_networks(config, path)
    return [
        own
        for device, own in interfaces
        if own.version == version and device not in paths and _is_uplink(device) and is_usable(own.ip, networks)
    ][:_MAX_LOCAL]


def _is_uplink(device: str) -> bool:
    dockers_bridge = device.startswith("br-") and len(device) == 15
    return not dockers_bridge and not device.startswith(_OVERLAY_PREFIXES + _INTERNAL_PREFIXES)
