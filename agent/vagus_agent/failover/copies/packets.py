"""The nftables expressions that read and mark packets, shared by the other modules.

A packet that is copied and its copy are called twins. The sender marks both in the DSCP field of the IP header, and the
receiver resets the field to 0, except in a TCP copy for a local socket. The three values are from the range that
RFC 2474 reserves for local use.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from typing import Final

from vagus_agent.base.kernel import nft_sets, nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attribute
from vagus_agent.base.kernel.nft_matches import (
    INTERFACE_NAME_BYTES,
    META_IIFNAME,
    META_L4PROTO,
    META_OIFNAME,
    VXLAN_PORTS,
    is_protocol,
    is_udp_to,
)
from vagus_agent.base.kernel.nft_sets import Key, TimedSet, meta_field, packet_field
from vagus_agent.failover.copies.notifications import Notification

# An original that has a copy, a copy, and a copy that asks the peer to copy its own packets too.
ORIGINAL, COPY, ASKING_COPY = 0b010111, 0b010011, 0b110011
_DSCP_BITS: Final = 0b111111
# The bits that both kinds of copy have in common.
_COPY_BITS: Final = _DSCP_BITS & ~(COPY ^ ASKING_COPY)

_META_RANDOM: Final = 24
_IPV4_CHECKSUM: Final = 10

# For each IP version: the position of the TTL in the header, and ICMP's number and type for "destination unreachable".
_TTL_OFFSET: Final = {4: 8, 6: 7}
_ICMP: Final = {4: socket.IPPROTO_ICMP, 6: socket.IPPROTO_ICMPV6}
_UNREACHABLE: Final = {4: 3, 6: 1}
_ICMP_HEADER_BYTES: Final = 8
# A copied datagram whose TTL is in the range `_USUAL_TTLS` gets the next value of `_TWIN_TTLS`. These values are all
# lower, so a packet in a routing loop still expires. There are 17 of them, a prime number. With an even number, two
# flows that send alternately would each cycle through only half of the values.
_USUAL_TTLS, _TWIN_TTLS = (62, 128), range(45, 62)
_MAX_NOTIFICATIONS_PER_S: Final = 10

# An address counts as silent if no packet has arrived from it for this many milliseconds.
SILENT_MS: Final = 70
# When copies arrive from an address but no originals do, the node remembers that for this many milliseconds.
_MISSING_MS: Final = 2_000
# How long a node copies its packets after the peer's last request, in milliseconds.
_ASKED_MS: Final = 200


class PacketFields:
    """The expressions for one IP version, and the sets through which the receiving rules inform the sending rules."""

    def __init__(self, version: int) -> None:
        self.version = version
        self.source, self.destination = nft_sets.address_fields(version)
        # The remote address and the interface. The two keys are equal for a packet and its answer.
        self.incoming: Key = (self.source, meta_field(META_IIFNAME, INTERFACE_NAME_BYTES, nft_sets.INTERFACE_NAME))
        self.outgoing: Key = (
            self.destination,
            meta_field(META_OIFNAME, INTERFACE_NAME_BYTES, nft_sets.INTERFACE_NAME),
        )
        # The addresses from which a packet has just arrived on an interface.
        self.heard = TimedSet("heard", self.incoming, SILENT_MS)
        # The addresses from which copies arrive, but no originals.
        self.missing = TimedSet("originals-missing", (self.source,), _MISSING_MS)
        # The addresses that have asked for copies.
        self.asked = TimedSet("asked", (self.source,), _ASKED_MS)
        self.sets = (self.heard, self.missing, self.asked)
        # The position of the DSCP field in the first two bytes of the IP header.
        self._dscp_shift = 2 if version == 4 else 6

    def is_copy(self, *, negated: bool = False) -> bytes:
        return self._dscp(_COPY_BITS) + nft.equals(self._shifted(COPY), negated=negated)

    def is_unmarked(self) -> bytes:
        # One mask for all three marks would have a gap. nft 1.1.3 lists such a mask in a form that it cannot load.
        return self.is_copy(negated=True) + self.has_dscp(ORIGINAL, negated=True)

    def has_dscp(self, value: int, *, negated: bool = False) -> bytes:
        return self._dscp(_DSCP_BITS) + nft.equals(self._shifted(value), negated=negated)

    def set_dscp(self, value: int) -> bytes:
        other_bits = bytes(byte ^ 0xFF for byte in self._shifted(_DSCP_BITS))
        return nft.payload(0, 2) + nft.masked(other_bits, self._shifted(value)) + self._write(0, 2)

    def is_unreachable(self) -> bytes:
        """Match an ICMP error that says that a packet could not be delivered."""
        error = nft.payload(0, 1, nft.TRANSPORT_HEADER) + nft.equals(bytes([_UNREACHABLE[self.version]]))
        return is_protocol(_ICMP[self.version]) + error

    def refuses_copy(self) -> bytes:
        """Match such an error about a copy."""
        quoted = nft.payload(_ICMP_HEADER_BYTES, 2, nft.TRANSPORT_HEADER) + nft.masked(self._shifted(_COPY_BITS))
        return self.is_unreachable() + quoted + nft.equals(self._shifted(COPY))

    def has_usual_ttl(self) -> bytes:
        """Match a TTL that a system would choose by default. Other values have a meaning, as in traceroute."""
        lowest, highest = (bytes([ttl]) for ttl in _USUAL_TTLS)
        ttl = nft.payload(_TTL_OFFSET[self.version], 1)
        return ttl + nft.compare(nft.AT_LEAST, lowest) + nft.compare(nft.AT_MOST, highest)

    def vary_ttl(self) -> Iterator[bytes]:
        """Yield the rules of a chain that gives each packet another TTL than the one before it.

        Tailscale and wireguard-go merge datagrams that arrive together and have equal headers. A merged packet would
        match none of its twins, so its datagrams would be delivered twice. Each TTL has its own rule, because `nft`
        cannot read back a rule that writes a counter into the header.
        """
        for index, ttl in enumerate(_TWIN_TTLS):
            write = nft.load(bytes([ttl])) + self._write(_TTL_OFFSET[self.version], 1)
            yield nft.every_nth_packet(len(_TWIN_TTLS) - index) + write + nft.verdict(nft.RETURN)

    def give_id(self) -> bytes:
        """Make an IPv6 packet distinguishable from an equal one, by putting 16 random bits into its flow label.

        IPv4 packets already have an ID.
        """
        random = nft_sets.hashed((meta_field(_META_RANDOM, 4, nft_sets.NUMBER),))
        return b"" if self.version == 4 else random.load(nft.REGISTER) + self._write(2, 2)

    def flow_keys(self) -> list[tuple[bytes, Key]]:
        """Return the keys that identify a packet's flow, each with the condition under which it applies.

        ICMP has no ports, so its type and code take their place. vxlan packets get a second key without the
        source port, because that port changes when a TCP connection inside the tunnel retransmits.
        """
        icmp = _ICMP[self.version]
        protocol = meta_field(META_L4PROTO, 1, nft_sets.PROTOCOL)
        first, second = (packet_field(nft.TRANSPORT_HEADER, offset, 2, nft_sets.PORT) for offset in (0, 2))
        return [
            (is_protocol(icmp, negated=True), (self.source, self.destination, protocol, first, second)),
            (is_protocol(icmp), (self.source, self.destination, protocol, first, first)),
            *((is_udp_to(port), (self.source, self.destination, protocol, second, second)) for port in VXLAN_PORTS),
        ]

    def twin_keys(self) -> list[tuple[bytes, Key]]:
        """Return the keys that are equal for two twins, each with the condition under which it applies.

        If two different packets get the same key by chance, the receiver drops only one twin of the second packet.
        """
        # Bytes 2 to 5 hold the length and the ID in both IP versions; see `give_id`.
        common = (self.source, packet_field(nft.NETWORK_HEADER, 2, 4))
        # TCP's ports, sequence numbers, flags and window. For other protocols, the first 8 bytes include a checksum.
        return [
            (condition, (nft_sets.hashed((*common, packet_field(nft.TRANSPORT_HEADER, 0, length))),))
            for condition, length in (
                (is_protocol(socket.IPPROTO_TCP), 16),
                (is_protocol(socket.IPPROTO_TCP, negated=True), 8),
            )
        ]

    def _dscp(self, bits: int) -> bytes:
        return nft.payload(0, 2) + nft.masked(self._shifted(bits))

    def _shifted(self, value: int) -> bytes:
        return (value << self._dscp_shift).to_bytes(2)

    def _write(self, offset: int, length: int) -> bytes:
        """Write the register to the IP header."""
        position = (
            nft.u32(nfta.PAYLOAD_BASE, nft.NETWORK_HEADER)
            + nft.u32(nfta.PAYLOAD_OFFSET, offset)
            + nft.u32(nfta.PAYLOAD_LEN, length)
        )
        checksum = (
            nft.u32(nfta.PAYLOAD_CSUM_TYPE, nft.INTERNET_CHECKSUM) + nft.u32(nfta.PAYLOAD_CSUM_OFFSET, _IPV4_CHECKSUM)
            if self.version == 4
            else b""
        )
        return nft.expression("payload", nft.u32(nfta.PAYLOAD_SREG, nft.REGISTER), position, checksum)


def notify(group: int, notification: Notification) -> bytes:
    """Send the agent a notification through an NFLOG group."""
    limit = nft.expression("limit", nft.u64(nfta.LIMIT_RATE, _MAX_NOTIFICATIONS_PER_S), nft.u64(nfta.LIMIT_UNIT, 1))
    return limit + nft.expression(
        "log", attribute(nfta.LOG_GROUP, group.to_bytes(2)), attribute(nfta.LOG_PREFIX, notification.to_text())
    )
