"""Implements the relay inside the kernel, so that relaying continues when the agent stops.

The relay node has an nftables table on the ingress hook of the tunnel interface. Every other node has a route that
sends packets for *aliases* into the tunnel. An alias is the address at which a node is reached through this relay (see
`endpoints.py`).

To reach node B, node A sends a packet through the tunnel to B's alias. The payload is A's WireGuard packet for B, and
the tunnel proves that A is the sender. The relay changes the source address to A's alias, and the destination to B's
tunnel address. Then the relay sends the packet back into the tunnel.

The ingress hook runs before routing and before the host's firewall. The relay therefore needs no open port, no FORWARD
rule and no ip_forward.

Every alias differs from its tunnel address by the same constant. The relay adds this constant to the source and
subtracts it from the destination. The checksums therefore stay valid, and fragments can be forwarded too.

Every call blocks briefly and may raise OSError.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

from vagus_agent.base.kernel import nfta, route_socket
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.entries import Route
from vagus_agent.base.kernel.netlink import attribute, nested
from vagus_agent.config import Network
from vagus_agent.failover.wireguard.endpoints import Aliases

_META_PROTOCOL, _META_IIF = 1, 4
# Offsets in the IPv4 header.
_PROTOCOL, _SOURCE, _DESTINATION = 9, 12, 16
# The relay's table has two nftables rules for each node, plus this many other rules: one in the base chain, and a final
# drop rule in each of the two other chains.
_FIXED_RULES: Final = 3


def table_name(interface: str) -> str:
    return f"vagus-relay-{interface}"


def install(interface: str, aliases: Aliases, members: Sequence[IPv4Address]) -> None:
    """Install or replace the relay's nftables table in one transaction."""
    name = attribute(nfta.TABLE_NAME, table_name(interface))
    hook = nested(
        nfta.CHAIN_HOOK,
        nft.u32(nfta.HOOK_HOOKNUM, nft.NETDEV_INGRESS),
        nft.u32(nfta.HOOK_PRIORITY, 0),
        attribute(nfta.HOOK_DEV, interface),
    )
    nft.commit(
        nft.NETDEV,
        *nft.recreate_table(table_name(interface)),
        (nft.NEW_CHAIN, name + attribute(nfta.CHAIN_NAME, "ingress") + hook + attribute(nfta.CHAIN_TYPE, "filter")),
        *((nft.NEW_CHAIN, name + attribute(nfta.CHAIN_NAME, chain)) for chain in ("senders", "receivers")),
        *((nft.NEW_RULE, nft.rule(table_name(interface), chain, rule)) for chain, rule in _rules(aliases, members)),
    )


def remove(interface: str) -> None:
    nft.remove_table(nft.NETDEV, table_name(interface))


def counters(interface: str, members: int) -> list[int] | None:
    """Return how many bytes each node has sent through this relay, in the order of the `members` passed to `install`.

    Return None if rules are missing, for example after `nft flush ruleset`.
    """
    rules = nft.rules(nft.NETDEV, table_name(interface))
    counts = [int.from_bytes(counter[nfta.COUNTER_BYTES]) for rule in rules for counter in nft.parts(rule, "counter")]
    return counts if (len(rules), len(counts)) == (2 * members + _FIXED_RULES, members) else None


def _rules(aliases: Aliases, members: Sequence[IPv4Address]) -> Iterator[tuple[str, bytes]]:
    ipv4 = nft.meta(_META_PROTOCOL) + nft.equals(b"\x08\x00")
    udp = _match_field(_PROTOCOL, bytes([socket.IPPROTO_UDP]))
    # The packet leaves where it arrived. `nft` would list a fixed index as a name, which it cannot load at boot.
    forward = nft.meta(_META_IIF) + nft.expression("fwd", nft.u32(nfta.FWD_SREG_DEV, nft.REGISTER))
    to_alias = _match_field(_DESTINATION, aliases.network.network_address.packed[:2])
    yield "ingress", ipv4 + to_alias + nft.verdict(nft.GOTO, "senders")
    for member in members:
        alias = aliases.alias_for(member)
        assert alias is not None
        rewrite = nft.expression("counter") + _set_field(_SOURCE, alias.packed) + nft.verdict(nft.GOTO, "receivers")
        yield "senders", ipv4 + _match_field(_SOURCE, member.packed) + udp + rewrite
        yield (
            "receivers",
            ipv4 + _match_field(_DESTINATION, alias.packed) + _set_field(_DESTINATION, member.packed) + forward,
        )
    for chain in ("senders", "receivers"):
        yield chain, nft.verdict(nft.DROP)


def _match_field(offset: int, value: bytes) -> bytes:
    return nft.payload(offset, len(value)) + nft.equals(value)


def _set_field(offset: int, value: bytes) -> bytes:
    field = (
        nft.u32(nfta.PAYLOAD_BASE, nft.NETWORK_HEADER),
        nft.u32(nfta.PAYLOAD_OFFSET, offset),
        nft.u32(nfta.PAYLOAD_LEN, len(value)),
    )
    return nft.load(value) + nft.expression("payload", *field, nft.u32(nfta.PAYLOAD_SREG, nft.REGISTER))


# --- the route to a relay (linux/rtnetlink.h) ------------------------------------------------------------------------

_MAIN_TABLE, _STATIC_PROTOCOL = 254, 4
# The maximum size in bytes of a fragment of a relayed packet. With the 80 bytes that WireGuard adds over IPv6, a
# fragment still fits the minimum IPv6 MTU of 1280.
FRAGMENT_MTU: Final = 1200


def add_route(interface: str, aliases: Network, source: IPv4Address, mtu: int = 0) -> bool:
    """Add or update the route that sends packets for `aliases` into the tunnel. Return whether it was missing.

    An alias is a stand-in address for a node: a relay forwards packets for the alias to that node. The route goes into
    the main table, because WireGuard's marked packets skip vagus's table. If `mtu` is 0, the route uses the interface's
    MTU.
    """
    route = Route(4, str(aliases), metric=0, source=str(source), mtu=mtu)
    with route_socket.open_socket() as kernel:
        index = route_socket.interface_index(kernel, interface)
        try:
            route_socket.replace(kernel, route, index, _MAIN_TABLE, _STATIC_PROTOCOL, create=False)
        except FileNotFoundError:
            route_socket.replace(kernel, route, index, _MAIN_TABLE, _STATIC_PROTOCOL)
            return True
    return False


def remove_route(interface: str, aliases: Network) -> None:
    with route_socket.open_socket() as kernel, suppress(ProcessLookupError):
        index = route_socket.interface_index(kernel, interface)
        route_socket.delete(kernel, Route(4, str(aliases), metric=0), index, _MAIN_TABLE, _STATIC_PROTOCOL)
