"""The relay, in the kernel: an nftables table on the tunnel's ingress hook, and on the other nodes a route to it.

    from A to alias(B)   becomes   from alias(A) to B,   and goes back into the tunnel

The payload is A's WireGuard packet for B, and the tunnel vouches for A. The hook comes before routing and the host's
firewall, so no port, FORWARD rule or ip_forward is needed. Aliases differ from addresses by a constant, which one field
gains and the other loses: checksums stay right, and fragments pass. The table outlives the agent.

Every call blocks for a moment, and raises OSError.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

from vagus_agent.config import Network
from vagus_agent.wireguard import netlink
from vagus_agent.wireguard.endpoints import Aliases
from vagus_agent.wireguard.netlink import ACK, APPEND, CREATE, attribute, attributes, nested

# linux/netfilter/nf_tables.h. Attributes are written by their number, in the order of each enum there.
_SUBSYSTEM, _BEGIN, _END, _NETDEV = 10, 16, 17, 5
_NEW_TABLE, _DELETE_TABLE, _NEW_CHAIN, _NEW_RULE, _GET_RULE = 0, 2, 3, 6, 7
_VERDICT, _REGISTER = 0, 1
_DROP, _GOTO = 0, -4
_NETWORK_HEADER, _META_PROTOCOL, _EQUAL = 1, 1, 0
# Offsets in the IPv4 header.
_PROTOCOL, _SOURCE, _DESTINATION = 9, 12, 16
# One in the base chain, and the last of each other chain.
_FIXED_RULES: Final = 3


def table(interface: str) -> str:
    return f"vagus-relay-{interface}"


def install(interface: str, aliases: Aliases, members: Sequence[IPv4Address]) -> None:
    """Replaces the table in one transaction."""
    name = attribute(1, table(interface))
    hook = nested(4, _u32(1, 0), _u32(2, 0), attribute(3, interface))
    _commit(
        *((command, name) for command in (_NEW_TABLE, _DELETE_TABLE, _NEW_TABLE)),
        (_NEW_CHAIN, name + attribute(3, "ingress") + hook + attribute(7, "filter")),
        *((_NEW_CHAIN, name + attribute(3, chain)) for chain in ("senders", "receivers")),
        *(
            (_NEW_RULE, name + attribute(2, chain) + nested(4, rule))
            for chain, rule in _rules(socket.if_nametoindex(interface), aliases, members)
        ),
    )


def remove(interface: str) -> None:
    try:
        _commit((_DELETE_TABLE, attribute(1, table(interface))))
    except OSError as error:
        # It is gone, or this kernel could never have it.
        if error.errno not in (errno.ENOENT, errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT):
            raise


def counters(interface: str, members: int) -> list[int] | None:
    """Bytes from each member, in the order of `install`. None: rules are missing, as after `nft flush ruleset`."""
    rules = netlink.request(netlink.NETFILTER, _message(_GET_RULE, netlink.DUMP, attribute(1, table(interface))))
    found = []
    for rule in rules:
        for _, expression in attributes(dict(attributes(rule[4:])).get(4, b"")):
            if expression.startswith(attribute(1, "counter")):
                found.append(int.from_bytes(dict(attributes(dict(attributes(expression))[2]))[1]))
    return found if (len(rules), len(found)) == (2 * members + _FIXED_RULES, members) else None


def _rules(index: int, aliases: Aliases, members: Sequence[IPv4Address]) -> Iterator[tuple[str, bytes]]:
    ipv4 = _expression("meta", _u32(1, _REGISTER), _u32(2, _META_PROTOCOL)) + _equals(b"\x08\x00")
    udp = _match(_PROTOCOL, bytes([socket.IPPROTO_UDP]))
    forward = _load(struct.pack("=I", index)) + _expression("fwd", _u32(1, _REGISTER))
    yield "ingress", ipv4 + _match(_DESTINATION, aliases.network.network_address.packed[:2]) + _goto("senders")
    for member in members:
        alias = aliases.of(member)
        assert alias is not None
        rewrite = _expression("counter") + _set(_SOURCE, alias.packed) + _goto("receivers")
        yield "senders", ipv4 + _match(_SOURCE, member.packed) + udp + rewrite
        yield "receivers", ipv4 + _match(_DESTINATION, alias.packed) + _set(_DESTINATION, member.packed) + forward
    for chain in ("senders", "receivers"):
        yield chain, _verdict(_u32(1, _DROP))


def _match(offset: int, value: bytes) -> bytes:
    return _expression("payload", _u32(1, _REGISTER), _field(offset, value)) + _equals(value)


def _set(offset: int, value: bytes) -> bytes:
    return _load(value) + _expression("payload", _field(offset, value), _u32(5, _REGISTER))


def _field(offset: int, value: bytes) -> bytes:
    return _u32(2, _NETWORK_HEADER) + _u32(3, offset) + _u32(4, len(value))


def _equals(value: bytes) -> bytes:
    return _expression("cmp", _u32(1, _REGISTER), _u32(2, _EQUAL), nested(3, attribute(1, value)))


def _load(value: bytes) -> bytes:
    return _expression("immediate", _u32(1, _REGISTER), nested(2, attribute(1, value)))


def _goto(chain: str) -> bytes:
    return _verdict(_u32(1, _GOTO), attribute(2, chain))


def _verdict(*parts: bytes) -> bytes:
    return _expression("immediate", _u32(1, _VERDICT), nested(2, nested(2, *parts)))


def _expression(name: str, *parts: bytes) -> bytes:
    return nested(1, attribute(1, name), nested(2, *parts))


def _u32(kind: int, value: int) -> bytes:
    return attribute(kind, value.to_bytes(4, signed=True))


def _message(command: int, flags: int, body: bytes) -> bytes:
    return netlink.message(_SUBSYSTEM << 8 | command, flags, bytes([_NETDEV, 0, 0, 0]), body)


def _commit(*steps: tuple[int, bytes]) -> None:
    begin, end = (netlink.message(kind, 0, _SUBSYSTEM.to_bytes(4)) for kind in (_BEGIN, _END))
    messages = (
        _message(command, (0 if command == _DELETE_TABLE else CREATE | APPEND) | ACK * (turn == len(steps)), body)
        for turn, (command, body) in enumerate(steps, 1)
    )
    netlink.request(netlink.NETFILTER, begin, *messages, end)


# --- the route to a relay: linux/rtnetlink.h -------------------------------------------------------------------------

_NEW_ROUTE, _DELETE_ROUTE = 24, 25
_MAIN, _STATIC, _LINK_SCOPE, _UNICAST = 254, 4, 253, 1
_TO, _DEVICE, _PREFERRED_SOURCE = 1, 4, 7


def add_route(interface: str, aliases: Network, source: IPv4Address) -> bool:
    """Whether it was missing. In the main table, like the interface's own network: WireGuard's marked packets skip
    vagus' table."""
    preferred = attribute(_PREFERRED_SOURCE, source.packed)
    try:
        _route(_NEW_ROUTE, netlink.REPLACE, interface, aliases, preferred)
    except FileNotFoundError:
        _route(_NEW_ROUTE, CREATE | netlink.REPLACE, interface, aliases, preferred)
        return True
    return False


def remove_route(interface: str, aliases: Network) -> None:
    with suppress(ProcessLookupError):
        _route(_DELETE_ROUTE, 0, interface, aliases)


def _route(command: int, flags: int, interface: str, to: Network, *more: bytes) -> None:
    head = bytes([socket.AF_INET, to.prefixlen, 0, 0, _MAIN, _STATIC, _LINK_SCOPE, _UNICAST]) + bytes(4)
    device = attribute(_DEVICE, struct.pack("=I", socket.if_nametoindex(interface)))
    message = netlink.message(command, flags | ACK, head, attribute(_TO, to.network_address.packed), device, *more)
    netlink.request(netlink.ROUTE, message)
