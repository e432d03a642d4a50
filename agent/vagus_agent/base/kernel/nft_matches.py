"""nftables expressions that match a packet's interface, protocol and ports."""

from __future__ import annotations

import socket
from typing import Final

from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft

# Keys of the `meta` expression, from linux/netfilter/nf_tables.h.
META_LENGTH, META_IIFNAME, META_OIFNAME, META_NFPROTO, META_L4PROTO = 0, 6, 7, 15, 16
INTERFACE_NAME_BYTES: Final = 16
TCP_SYN, TCP_RST, TCP_ACK = 0x02, 0x04, 0x10
# flannel and Cilium use the first port, Calico and Docker the second.
VXLAN_PORTS: Final = (8472, 4789)
_TCP_FLAGS_OFFSET: Final = 13
_HOST_TO_NETWORK: Final = 1


def arrived_on(interface: str, *, negated: bool = False) -> bytes:
    return nft.meta(META_IIFNAME) + nft.equals(_padded(interface), negated=negated)


def leaves_on(interface: str) -> bytes:
    return nft.meta(META_OIFNAME) + nft.equals(_padded(interface))


def is_version(version: int) -> bytes:
    """Match an IP version. In an `inet` table, this must come before any expression that reads the IP header."""
    return nft.meta(META_NFPROTO) + nft.equals(bytes([nft.IPV4 if version == 4 else nft.IPV6]))


def is_protocol(number: int, *, negated: bool = False) -> bytes:
    return nft.meta(META_L4PROTO) + nft.equals(bytes([number]), negated=negated)


def has_port(port: int, *, source: bool) -> bytes:
    return _port(source=source) + nft.equals(port.to_bytes(2))


def is_to_ports(first: int, last: int) -> bytes:
    """Match a destination port from `first` to `last`."""
    if first == last:
        return has_port(first, source=False)
    return (
        _port(source=False) + nft.compare(nft.AT_LEAST, first.to_bytes(2)) + nft.compare(nft.AT_MOST, last.to_bytes(2))
    )


def is_udp_to(port: int) -> bytes:
    return is_protocol(socket.IPPROTO_UDP) + has_port(port, source=False)


def has_tcp_flags(flags: int, mask: int, *, negated: bool = False) -> bytes:
    """Match a TCP packet in which exactly `flags` are set, among the flags in `mask`."""
    masked = nft.payload(_TCP_FLAGS_OFFSET, 1, nft.TRANSPORT_HEADER) + nft.masked(bytes([mask]))
    return is_protocol(socket.IPPROTO_TCP) + masked + nft.equals(bytes([flags]), negated=negated)


def has_length(operator: int, length: int) -> bytes:
    """Compare the packet's length with `length`. `operator` is `nft.AT_MOST` or `nft.AT_LEAST`."""
    # The kernel compares bytes, so the length must be converted to big-endian first.
    registers = nft.u32(nfta.BYTEORDER_SREG, nft.REGISTER) + nft.u32(nfta.BYTEORDER_DREG, nft.REGISTER)
    to_big_endian = nft.expression(
        "byteorder",
        registers,
        nft.u32(nfta.BYTEORDER_OP, _HOST_TO_NETWORK),
        nft.u32(nfta.BYTEORDER_LEN, 4),
        nft.u32(nfta.BYTEORDER_SIZE, 4),
    )
    return nft.meta(META_LENGTH) + to_big_endian + nft.compare(operator, length.to_bytes(4))


def _port(*, source: bool) -> bytes:
    return nft.payload(0 if source else 2, 2, nft.TRANSPORT_HEADER)


def _padded(interface: str) -> bytes:
    return interface.encode().ljust(INTERFACE_NAME_BYTES, b"\0")
