"""Decides which of this node's addresses its peers can use outside the overlay."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Interface, IPv4Network, IPv6Interface, ip_network
from typing import Final

from vagus_agent.config import Address, Config, Network, PathConfig

LocalAddress = IPv4Interface | IPv6Interface
# The addresses through which relays forward packets.
ALIASES: Final = IPv4Network("240.0.0.0/4")
_PRIVATE: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))
# Name prefixes of overlay and pod network interfaces. The backup must not run through them, or it would fail together
# with the overlay.
_OVERLAY_PREFIXES: Final = ("tailscale", "cni", "flannel", "cali", "cilium", "kube-", "tunl", "vxlan.", "weave")
# Name prefixes of interfaces whose addresses cannot be reached from the LAN.
_INTERNAL_PREFIXES: Final = ("lo", "docker", "podman", "virbr", "lxcbr", "lxdbr", "wg", "tun", "zt", "nebula")
_MAX_LOCAL: Final = 4
# `ip_network` formats an address and parses it again, which is slow.
_host_network: Final = lru_cache(maxsize=256)(ip_network)


def is_alias(address: Address) -> bool:
    return address in ALIASES


def is_private(address: Address) -> bool:
    return any(address in network for network in _PRIVATE)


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
