"""Decides from which nodes a check's target means the same service."""

from __future__ import annotations

from enum import Enum, auto
from ipaddress import ip_address, ip_network
from typing import Final

from vagus_controller.core.fleet.fleet import Fleet

_PRIVATE: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))
_TAILNET: Final = tuple(map(ip_network, ("100.64.0.0/10", "fd7a:115c:a1e0::/48")))
_LOCAL_DOMAINS: Final = (".local", ".lan", ".home", ".home.arpa", ".internal", ".localdomain", ".fritz.box")
# A home router hands out addresses from a network of this size, by IP version.
LAN_PREFIX: Final = {4: 24, 6: 64}


class Reach(Enum):
    MACHINE = auto()
    LAN = auto()
    TAILNET = auto()
    INTERNET = auto()


def reach_of(host: str) -> Reach:
    """Classify an address or a name. A public name may still lead into a LAN."""
    try:
        address = ip_address(host)
    except ValueError:
        name = host.removesuffix(".")
        if name.rpartition(".")[2] == "localhost":
            return Reach.MACHINE
        if "." not in name or name.endswith(_LOCAL_DOMAINS):
            return Reach.LAN
        return Reach.TAILNET if name.endswith(".ts.net") else Reach.INTERNET
    if address.is_loopback or address.is_unspecified:
        return Reach.MACHINE
    if any(address in network for network in _TAILNET):
        return Reach.TAILNET
    return Reach.LAN if any(address in network for network in _PRIVATE) else Reach.INTERNET


def are_neighbours(fleet: Fleet, node: str, other: str) -> bool:
    """Return whether `node` is known to share a home with `other`, which may have left the fleet."""
    home = fleet.homes.of(node)
    if fleet.nodes[node].on_lan.get(other):
        return True
    on_its_lan = (name for name, state in fleet.nodes.items() if name == other or state.on_lan.get(other))
    return bool(home) and any(fleet.homes.of(name) == home for name in on_its_lan)


def has_route(fleet: Fleet, node: str, address: str) -> bool:
    """Return whether `node` should reach an address that it has never been seen to reach.

    A private address outside its own network may belong to another node's containers, or lie behind a firewall.
    """
    if reach_of(address) is not Reach.LAN:
        return True
    presence = fleet.nodes[node].presence
    try:
        network = ip_network((address, LAN_PREFIX[ip_address(address).version]), strict=False)
        return presence is not None and any(ip_address(own) in network for own in presence.lan)
    except ValueError:
        return False
