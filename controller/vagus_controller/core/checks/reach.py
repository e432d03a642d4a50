"""Decides from which nodes a check's target means the same service."""

from __future__ import annotations

from collections import defaultdict
from enum import Enum, auto
from functools import cached_property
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


class Neighbours:
    """An index of the nodes that share a home. It is built at its first use, and does not follow later changes."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet

    @cached_property
    def _index(self) -> tuple[dict[str, set[str]], dict[str, set[str]]]:
        by_home, on_its_lan = defaultdict(set), defaultdict(set)
        for name, state in self._fleet.nodes.items():
            by_home[self._fleet.homes.of(name)].add(name)
            for peer in (name, *filter(state.on_lan.get, state.on_lan)):
                on_its_lan[peer].add(name)
        return by_home, on_its_lan

    def of(self, node: str) -> set[str]:
        """Return `node` and the nodes that are known to share its home. `node` may have left the fleet."""
        by_home, on_its_lan = self._index
        homes = set(map(self._fleet.homes.of, on_its_lan[node])) - {""}
        return on_its_lan[node].union(*(by_home[home] for home in homes))


def lan_of(address: str) -> str:
    """Return the home network of an address, or "" for a name."""
    try:
        return str(ip_network((address, LAN_PREFIX[ip_address(address).version]), strict=False))
    except ValueError:
        return ""


def has_route(fleet: Fleet, node: str, address: str) -> bool:
    """Return whether `node` should reach an address that it has never been seen to reach.

    A private address outside its own network may belong to another node's containers, or lie behind a firewall.
    """
    presence = fleet.nodes[node].presence
    own = filter(None, map(lan_of, presence.lan if presence else ()))
    return reach_of(address) is not Reach.LAN or lan_of(address) in own
