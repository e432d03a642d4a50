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
from typing import Final

from vagus_agent.base.kernel import conntrack, netlink, nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.entries import NatEntry
from vagus_agent.base.kernel.netlink import attribute, nested
from vagus_agent.config import Address
from vagus_agent.failover.cluster.plan import SnatRule

TABLE: Final = "vagus-pods"

# Constants from linux/netfilter.h and nf_tables.h.
_PREROUTING, _OUTPUT, _POSTROUTING = 0, 3, 4
_META_MARK, _META_OIFNAME, _META_FAMILY, _META_PROTOCOL = 3, 7, 15, 16
# Chain priorities; a lower number runs earlier. SNAT must run before masquerading (priority 100), because only the
# first translation applies. While `adopt` replaces conntrack entries, temporary chains (`_GUARDS`) drop the packets of
# the affected connections. These chains run just after conntrack (priority -200).
_SNAT_PRIORITY, _GUARD_PRIORITY = 90, -190
_GUARDS: Final = {"adopting-in": _PREROUTING, "adopting-out": _OUTPUT}
_KUBE_MARK: Final = struct.pack("=I", 0x4000)
_CT_NEW: Final = struct.pack("=I", 8)
_TCP_FLAGS, _SYN = 13, b"\x02"
# `translated_connections` stops after this amount of data, which is about 2,000 conntrack entries. It runs twice a
# minute, and decoding all entries of a busy proxy would take too long.
_SAMPLE_BYTES: Final = 512 * 1024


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
    return nft.meta(_META_FAMILY) + nft.equals(bytes([netlink.FAMILIES[version]]))


def translate_to(own: Address) -> bytes:
    """Return the expressions that translate a connection's source to `own`."""
    family = netlink.FAMILIES[own.version]
    return nft.load(own.packed) + nft.expression(
        "nat",
        nft.u32(nfta.NAT_TYPE, nft.SOURCE_NAT),
        nft.u32(nfta.NAT_FAMILY, family),
        nft.u32(nfta.NAT_REG_ADDR_MIN, nft.REGISTER),
    )


def _base_chain(table: str, name: str, kind: str, hook: int, priority: int) -> nft.BatchStep:
    hook_attribute = nested(nfta.CHAIN_HOOK, nft.u32(nfta.HOOK_HOOKNUM, hook), nft.u32(nfta.HOOK_PRIORITY, priority))
    names = attribute(nfta.CHAIN_TABLE, table) + attribute(nfta.CHAIN_NAME, name)
    return nft.NEW_CHAIN, names + hook_attribute + attribute(nfta.CHAIN_TYPE, kind)


def _encode_rule(rule: SnatRule) -> bytes:
    match = match_family(rule.own_address.version)
    if rule.match == "to":
        match += nft.address_in(rule.network, source=False)
        return nft.rule(TABLE, "postrouting", match + nft.verdict(nft.GOTO, "translate"), str(rule))
    is_marked = nft.meta(_META_MARK) + nft.masked(_KUBE_MARK) + nft.equals(_KUBE_MARK)
    if rule.match == "tunnelled":
        match += (
            is_marked + nft.address_in(rule.network, source=False) + nft.meta(_META_OIFNAME) + nft.equals(b"flannel")
        )
        # Clear the mark, as kube-proxy does. Otherwise the vxlan packet would inherit it, and be translated too.
        match += nft.meta(_META_MARK) + nft.masked(bytes(byte ^ 0xFF for byte in _KUBE_MARK))
        match += nft.expression("meta", nft.u32(nfta.META_KEY, _META_MARK), nft.u32(nfta.META_SREG, nft.REGISTER))
        return nft.rule(TABLE, "postrouting", match + translate_to(rule.own_address), str(rule))
    if rule.match == "marked":
        match += is_marked
    else:
        match += nft.address_in(rule.network, source=True, negated=rule.match == "entering")
        match += nft.address_in(rule.network, source=False, negated=rule.match == "leaving")
    return nft.rule(TABLE, "translate", match + translate_to(rule.own_address), str(rule))


def adopt(rules: Sequence[SnatRule], table: str = TABLE) -> int:
    """Make TCP connections that are older than the SNAT table survive a move. Return the number of connections.

    A connection is adopted if it goes to a peer and its source is translated to this node's address. Its conntrack
    entry is deleted and recreated. Unlike a masqueraded entry, the new entry is not tied to an interface.
    """
    connections = [
        connection
        for version in (4, 6)
        for connection in _connections_to_peers([rule for rule in rules if rule.own_address.version == version])
    ]
    if not connections:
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
    try:
        return sum(map(conntrack.recreate, connections))
    finally:
        nft.commit(
            nft.INET,
            *(
                (nft.DELETE_CHAIN, attribute(nfta.CHAIN_TABLE, table) + attribute(nfta.CHAIN_NAME, name))
                for name in _GUARDS
            ),
        )


def translated_connections(version: int) -> Iterator[tuple[NatEntry, bool, int]]:
    """Yield a sample of the open TCP connections whose source is translated (SNAT).

    The boolean is True if the connection's destination is translated too (DNAT). The number is the server's port.
    """
    for connection in conntrack.with_source_nat(version, _SAMPLE_BYTES):
        if connection.is_established_tcp:
            yield connection.addresses, connection.is_redirected, int.from_bytes(connection.server.port)


def published_connections(version: int) -> Iterator[NatEntry]:
    """Yield a sample of the recent TCP and UDP connections whose source and destination are both translated."""
    for connection in conntrack.with_source_nat(version, _SAMPLE_BYTES):
        if connection.protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP) and connection.is_redirected:
            yield connection.addresses


def _connections_to_peers(rules: Sequence[SnatRule]) -> Iterator[conntrack.TrackedConnection]:
    """Yield the open TCP connections that `adopt` applies to. All `rules` must have the same IP version."""
    peers = [rule for rule in rules if rule.match in ("to", "tunnelled")]
    if not peers:
        return
    for connection in conntrack.with_source_nat(peers[0].own_address.version):
        _, translated, target = connection.addresses
        if connection.is_established_tcp and any(
            translated == rule.own_address and target in rule.network for rule in peers
        ):
            yield connection
