"""Manages the nftables table that keeps pods' connections to peers alive when traffic moves to another path.

The kernel forgets a masqueraded connection when its packets start to leave through another interface. The table avoids
masquerading: it uses SNAT to set the source to this node's service address.

Connections that were opened before the table existed are still masqueraded. `adopt` gives each of them a new conntrack
entry with the same addresses and ports. The new entry is not tied to an interface.

All calls block briefly and may raise OSError.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from math import inf
from typing import Final

from vagus_agent.cluster.plan import SnatRule
from vagus_agent.config import Address
from vagus_agent.kernel import netlink, nfta
from vagus_agent.kernel import nftables as nft
from vagus_agent.kernel.entries import NatEntry
from vagus_agent.kernel.netlink import ACK, CREATE, DUMP, EXCLUSIVE, attribute, attributes, nested

TABLE: Final = "vagus-pods"

# Constants from linux/netfilter.h and nf_tables.h.
_PREROUTING, _OUTPUT, _POSTROUTING = 0, 3, 4
_META_MARK, _META_FAMILY, _META_PROTOCOL = 3, 15, 16
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
# Chain priorities; a lower number runs earlier. SNAT must run before masquerading (priority 100), because only the
# first translation applies. While `adopt` replaces conntrack entries, temporary chains (`_GUARDS`) drop the packets of
# the affected connections. These chains run just after conntrack (priority -200).
_SNAT_PRIORITY, _GUARD_PRIORITY = 90, -190
_GUARDS: Final = {"adopting-in": _PREROUTING, "adopting-out": _OUTPUT}
_KUBE_MARK: Final = struct.pack("=I", 0x4000)
_CT_NEW: Final = struct.pack("=I", 8)
_TCP_FLAGS, _SYN = 13, b"\x02"


def installed_rules() -> tuple[str, ...]:
    return tuple(rule.comment for rule in nft.rules(nft.INET, TABLE))


def remove() -> None:
    """Remove the SNAT table. Open connections survive, because conntrack keeps translating them."""
    nft.remove_table(nft.INET, TABLE)


def install(rules: Sequence[SnatRule]) -> None:
    """Replace the SNAT table with `rules` in one transaction."""
    nft.commit(
        nft.INET,
        *nft.recreate_table(TABLE),
        nat_chain(TABLE),
        (nft.NEW_CHAIN, attribute(nfta.CHAIN_TABLE, TABLE) + attribute(nfta.CHAIN_NAME, "translate")),
        *((nft.NEW_RULE, _encode_rule(rule)) for rule in rules),
    )


def nat_chain(table: str) -> nft.BatchStep:
    """Return the nftables batch step that creates the chain "postrouting" in `table`.

    The chain runs before the host's masquerading rules.
    """
    return _base_chain(table, "postrouting", "nat", _POSTROUTING, _SNAT_PRIORITY)


def match_family(version: int) -> bytes:
    """Return the expressions that match packets of an IP version."""
    return nft.meta(_META_FAMILY) + nft.equals(bytes([_FAMILIES[version]]))


def translate_to(own: Address) -> bytes:
    """Return the expressions that translate a connection's source to `own`."""
    family = _FAMILIES[own.version]
    return nft.load(own.packed) + nft.expression(
        "nat",
        nft.u32(nfta.NAT_TYPE, nft.SOURCE_NAT),
        nft.u32(nfta.NAT_FAMILY, family),
        nft.u32(nfta.NAT_REG_ADDR_MIN, nft.REGISTER),
    )


def _base_chain(table: str, name: str, kind: str, hook: int, priority: int) -> nft.BatchStep:
    hook_attribute = nested(nfta.CHAIN_HOOK, nft.u32(nfta.HOOK_HOOKNUM, hook), nft.u32(nfta.HOOK_PRIORITY, priority))
    return nft.NEW_CHAIN, attribute(nfta.CHAIN_TABLE, table) + attribute(
        nfta.CHAIN_NAME, name
    ) + hook_attribute + attribute(nfta.CHAIN_TYPE, kind)


def _encode_rule(rule: SnatRule) -> bytes:
    match = match_family(rule.own_address.version)
    if rule.match == "to":
        match += nft.address_in(rule.network, source=False)
        return nft.rule(TABLE, "postrouting", match + nft.verdict(nft.GOTO, "translate"), str(rule))
    if rule.match == "marked":
        match += nft.meta(_META_MARK) + nft.masked(_KUBE_MARK) + nft.equals(_KUBE_MARK)
    else:
        match += nft.address_in(rule.network, source=True, negated=rule.match == "entering")
        match += nft.address_in(rule.network, source=False, negated=rule.match == "leaving")
    return nft.rule(TABLE, "translate", match + translate_to(rule.own_address), str(rule))


# --- constants for `adopt`, from nfnetlink_conntrack.h, nf_conntrack_common.h and nf_conntrack_tcp.h -----------------

_NEW, _GET, _DELETE = 0x100, 0x101, 0x102
_ORIGINAL, _REPLY, _STATUS, _PROTOCOL_INFO, _NAT_SOURCE, _TIMEOUT, _MARK = 1, 2, 3, 4, 6, 7, 8
_ID, _NAT_DESTINATION, _ZONE, _STATUS_MASK = 12, 13, 18, 26
_SOURCE_NAT, _CONFIRMED_AND_ASSURED = 0x10, 0x0E
_ESTABLISHED: Final = b"\x03"
# Conntrack's TCP flags, followed by their mask. The flags permit SACK and turn off the checks of the TCP window. A
# recreated entry has not seen the handshake, so it does not know the window scale that those checks need.
_LIBERAL: Final = b"\x0a\x0a"

# `translated_connections` stops after this amount of data, which is about 2,000 conntrack entries. It runs twice a
# minute, and decoding all entries of a busy proxy would take too long.
_SAMPLE_BYTES: Final = 512 * 1024

_AddressPort = tuple[bytes, bytes]


def adopt(rules: Sequence[SnatRule], table: str = TABLE) -> int:
    """Make TCP connections that are older than the SNAT table survive a move. Return the number of connections.

    A connection is adopted if it goes to a peer and its source is translated to this node's address. Its conntrack
    entry is deleted and recreated. Unlike a masqueraded entry, the new entry is not tied to an interface.
    """
    swaps = [
        swap
        for version in (4, 6)
        for swap in _replacement_requests([r for r in rules if r.own_address.version == version])
    ]
    if not swaps:
        return 0
    # A packet may arrive after an entry is deleted and before the new entry exists. The kernel would give this packet
    # another port, or reset the connection. Drop such packets instead, because TCP retransmits them.
    stray = nft.meta(_META_PROTOCOL) + nft.equals(bytes([socket.IPPROTO_TCP]))
    stray += (
        nft.expression("ct", nft.u32(nfta.CT_DREG, nft.REGISTER), nft.u32(nfta.CT_KEY, nft.CT_STATE))
        + nft.masked(_CT_NEW)
        + nft.equals(_CT_NEW)
    )
    stray += nft.payload(_TCP_FLAGS, 1, nft.TRANSPORT_HEADER) + nft.masked(_SYN) + nft.equals(b"\0")
    nft.commit(
        nft.INET,
        *(_base_chain(table, name, "filter", hook, _GUARD_PRIORITY) for name, hook in _GUARDS.items()),
        *((nft.NEW_RULE, nft.rule(table, name, stray + nft.verdict(nft.DROP))) for name in _GUARDS),
    )
    adopted = 0
    try:
        for delete, create in swaps:
            # Ignore a connection that has ended in the meantime.
            with suppress(FileNotFoundError, FileExistsError):
                netlink.request(netlink.NETFILTER, delete, create)
                adopted += 1
    finally:
        nft.commit(
            nft.INET,
            *(
                (nft.DELETE_CHAIN, attribute(nfta.CHAIN_TABLE, table) + attribute(nfta.CHAIN_NAME, name))
                for name in _GUARDS
            ),
        )
    return adopted


def translated_connections(version: int) -> Iterator[tuple[NatEntry, bool]]:
    """Yield a sample of the open TCP connections whose source is translated (SNAT).

    The boolean in each pair is True if the connection's destination is translated too (DNAT).
    """
    for entry in _translated_entries(version, _SAMPLE_BYTES):
        (client, service), (server, seen_as) = _parse_tuple(entry[_ORIGINAL]), _parse_tuple(entry[_REPLY])
        yield NatEntry(*(ip_address(end[0]) for end in (client, seen_as, server))), server != service


def published_connections(version: int) -> Iterator[NatEntry]:
    """Yield a sample of the recent TCP and UDP connections whose source and destination are both translated."""
    for entry in _source_nat_entries(version, _SAMPLE_BYTES):
        protocol = dict(attributes(dict(attributes(entry[_ORIGINAL]))[2]))[1]
        if protocol[0] in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
            (client, service), (server, seen_as) = _parse_tuple(entry[_ORIGINAL]), _parse_tuple(entry[_REPLY])
            if server != service:
                yield NatEntry(*(ip_address(end[0]) for end in (client, seen_as, server)))


def _translated_entries(version: int, max_bytes: float = inf) -> Iterator[dict[int, bytes]]:
    for entry in _source_nat_entries(version, max_bytes):
        tcp = dict(attributes(dict(attributes(entry.get(_PROTOCOL_INFO, b""))).get(1, b"")))
        if tcp.get(1) == _ESTABLISHED:
            yield entry


def _source_nat_entries(version: int, max_bytes: float) -> Iterator[dict[int, bytes]]:
    head = bytes([_FAMILIES[version], 0, 0, 0])
    translated = nft.u32(_STATUS, _SOURCE_NAT) + nft.u32(_STATUS_MASK, _SOURCE_NAT)
    for reply in netlink.request(netlink.NETFILTER, netlink.message(_GET, DUMP, head, translated), max_bytes=max_bytes):
        entry = dict(attributes(reply[4:]))
        if int.from_bytes(entry[_STATUS]) & _SOURCE_NAT:
            yield entry


def _replacement_requests(rules: Sequence[SnatRule]) -> Iterator[tuple[bytes, bytes]]:
    """Yield two netlink requests for each connection: one deletes its conntrack entry, and one recreates the entry.

    All `rules` must have the same IP version.
    """
    peers = [rule.network for rule in rules if rule.match == "to"]
    if not peers:
        return
    own = rules[0].own_address
    head = bytes([_FAMILIES[own.version], 0, 0, 0])
    for entry in _translated_entries(own.version):
        (client, service), (server, seen_as) = _parse_tuple(entry[_ORIGINAL]), _parse_tuple(entry[_REPLY])
        if seen_as[0] != own.packed or not any(ip_address(server[0]) in network for network in peers):
            continue
        key = nested(_ORIGINAL, entry[_ORIGINAL]) + (attribute(_ZONE, entry[_ZONE]) if _ZONE in entry else b"")
        successor = (
            _encode_tuple(_REPLY, service, client),
            _encode_nat(_NAT_SOURCE, seen_as),
            _encode_nat(_NAT_DESTINATION, server) if server != service else b"",
            nft.u32(_STATUS, _CONFIRMED_AND_ASSURED),
            *(attribute(kind, entry[kind]) for kind in (_TIMEOUT, _MARK) if kind in entry),
            nested(
                _PROTOCOL_INFO, nested(1, attribute(1, _ESTABLISHED), attribute(4, _LIBERAL), attribute(5, _LIBERAL))
            ),
        )
        yield (
            netlink.message(_DELETE, 0, head, key, attribute(_ID, entry[_ID])),
            netlink.message(_NEW, CREATE | EXCLUSIVE | ACK, head, key, *successor),
        )


def _parse_tuple(data: bytes) -> tuple[_AddressPort, _AddressPort]:
    """Return the (address, port) of the source and the destination in a conntrack tuple."""
    parts = dict(attributes(data))
    (source, destination), ports = (value for _, value in attributes(parts[1])), dict(attributes(parts[2]))
    return (source, ports[2]), (destination, ports[3])


def _encode_tuple(kind: int, source: _AddressPort, destination: _AddressPort) -> bytes:
    first = 1 if len(source[0]) == 4 else 3
    addresses = nested(1, attribute(first, source[0]), attribute(first + 1, destination[0]))
    ports = attribute(2, source[1]) + attribute(3, destination[1])
    return nested(kind, addresses, nested(2, attribute(1, bytes([socket.IPPROTO_TCP])), ports))


def _encode_nat(kind: int, target: _AddressPort) -> bytes:
    address, port = target
    return nested(kind, attribute(1 if len(address) == 4 else 4, address), nested(3, attribute(1, port)))
