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
from ipaddress import IPv4Address, IPv4Network
from typing import Final, NamedTuple

from vagus_agent.config import Address
from vagus_agent.links.local_addresses import ALIASES, LocalAddress, is_alias, is_private
from vagus_protocol.messages import Transport

# The number of networks in 240.0.0.0/4 that relays can use. Each relay gets one /16, from 240.0.0.0 up to 254.255.0.0.
_ALIAS_NETWORKS: Final = 15 * 256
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
    base = int(ALIASES.network_address) + (int(relay) % _ALIAS_NETWORKS << 16)
    return Aliases(IPv4Network((relay, 16), strict=False), IPv4Network((base, 16)))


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
