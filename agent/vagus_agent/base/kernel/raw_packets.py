"""Builds and sends whole IP packets, and filters what a socket receives. Sending needs CAP_NET_RAW."""

from __future__ import annotations

import socket
import struct
from array import array
from collections.abc import Sequence
from typing import Final, NamedTuple

from vagus_agent.base.kernel.netlink import FAMILIES

_SO_ATTACH_FILTER: Final = 26
_HOPS: Final = 64
_CHECKSUM_OFFSET: Final[dict[int, int]] = {socket.IPPROTO_TCP: 16, socket.IPPROTO_UDP: 6}


class IpPacket(NamedTuple):
    """The addresses are packed. `segment` begins with the source and the destination port."""

    source: bytes
    destination: bytes
    protocol: int
    segment: bytes

    @property
    def version(self) -> int:
        return 4 if len(self.source) == 4 else 6

    def with_checksum(self) -> IpPacket:
        """Return the TCP or UDP packet with a correct checksum."""
        offset = _CHECKSUM_OFFSET[self.protocol]
        head, tail = self.segment[:offset], self.segment[offset + 2 :]
        # The ones' complement sum of all 16-bit words equals the data, read as one large number, modulo 0xFFFF.
        words = int.from_bytes(self.source + self.destination + head + tail + bytes(len(tail) % 2))
        checksum = 0xFFFF - (words + self.protocol + len(self.segment)) % 0xFFFF
        return self._replace(segment=head + checksum.to_bytes(2) + tail)


def send(packet: IpPacket, *, interface: str = "", mark: int = 0) -> None:
    """Send a packet through this host's routes and firewall, like one of its own. Raises OSError."""
    length, family = len(packet.segment), FAMILIES[packet.version]
    if packet.version == 4:
        # The kernel fills in the length, the ID and the checksum.
        header = struct.pack("!B7xBB2x", 0x45, _HOPS, packet.protocol)
    else:
        header = struct.pack("!B3xHBB", 0x60, length, packet.protocol, _HOPS)
    with socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW) as raw:
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, struct.pack("I", mark))
        data = header + packet.source + packet.destination + packet.segment
        raw.sendto(data, (socket.inet_ntop(family, packet.destination), 0))


def attach_filter(receiver: socket.socket, instructions: Sequence[tuple[int, int, int, int]]) -> None:
    """Attach a classic BPF program. The kernel drops what it rejects, without waking this process."""
    program = array("B", b"".join(struct.pack("HBBI", *instruction) for instruction in instructions))
    pointer = struct.pack("HP", len(instructions), program.buffer_info()[0])
    receiver.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, pointer)
