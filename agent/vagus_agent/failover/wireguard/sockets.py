"""Sends and receives discovery pings on WireGuard's UDP port.

WireGuard has already bound that port, so this module uses raw sockets. A BPF filter on the sockets lets only the pings
through. The host's firewall still applies to incoming pings.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from vagus_agent.base.kernel import netlink
from vagus_agent.base.kernel.raw_packets import attach_filter
from vagus_agent.base.kernel.sources import parse_address
from vagus_agent.config import Address
from vagus_protocol.discovery import MAGIC, MAX_PACKET, Endpoint

_IP_PKTINFO: Final = 8
_UDP: Final = struct.Struct("!HHHH")
_MAX_BYTES: Final = 60 + _UDP.size + MAX_PACKET
# Maximum datagrams to read per event loop iteration, so that a flood cannot delay the link probes.
_BATCH: Final = 32


class PingSockets:
    def __init__(self, port: int, mark: int, on_datagram: Callable[[bytes, Endpoint, Address], None]) -> None:
        """Open the raw sockets. Raises PermissionError without CAP_NET_RAW.

        `on_datagram` is called with the payload, its source and the local address.
        """
        self.port, self.mark = port, mark
        self._on_datagram = on_datagram
        self._sockets: dict[int, socket.socket] = {}
        for version in netlink.FAMILIES:
            try:
                self._open(version)
            except OSError as error:
                if error.errno != errno.EAFNOSUPPORT:
                    self.close()
                    raise

    def _open(self, version: int) -> None:
        raw = self._sockets[version] = socket.socket(netlink.FAMILIES[version], socket.SOCK_RAW, socket.IPPROTO_UDP)
        steps = (
            # Load the length of the IP header into the BPF register X. An IPv6 raw socket receives no IP header, so for
            # IPv6 the length is 0.
            (0xB1 if version == 4 else 0x01, 0, 0, 0),
            (0x48, 0, 0, 2),  # load the destination port
            (0x15, 0, 3, self.port),
            (0x40, 0, 0, _UDP.size),  # load the payload's first four bytes
            (0x15, 0, 1, int.from_bytes(MAGIC)),
            (0x06, 0, 0, _MAX_BYTES),  # accept the packet
            (0x06, 0, 0, 0),  # drop the packet
        )
        attach_filter(raw, steps)
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, self.mark)
        if version == 6:
            raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        raw.setblocking(False)
        asyncio.get_running_loop().add_reader(raw, self._read, version, raw)

    def close(self) -> None:
        while self._sockets:
            _, raw = self._sockets.popitem()
            asyncio.get_running_loop().remove_reader(raw)
            raw.close()

    def send(self, data: bytes, source: Address, target: Endpoint, ttl: int) -> None:
        """Send a UDP datagram from WireGuard's port. Send errors are ignored and count as packet loss."""
        length = _UDP.size + len(data)
        summed = (
            source.packed
            + target.address.packed
            + _UDP.pack(self.port, target.port, length, 0)
            + data
            + bytes(length % 2)
        )
        checksum = 0xFFFF - (int.from_bytes(summed) + socket.IPPROTO_UDP + length) % 0xFFFF
        if source.version == 4:
            options = [(socket.IPPROTO_IP, _IP_PKTINFO, bytes(4) + source.packed + bytes(4))]
            limit = socket.IPPROTO_IP, socket.IP_TTL
        else:
            options = [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, source.packed + bytes(4))]
            limit = socket.IPPROTO_IPV6, socket.IPV6_HOPLIMIT
        if ttl:
            options.append((*limit, struct.pack("i", ttl)))
        with suppress(OSError, KeyError):
            header = _UDP.pack(self.port, target.port, length, checksum)
            self._sockets[source.version].sendmsg([header, data], options, 0, (str(target.address), 0))

    def _read(self, version: int, raw: socket.socket) -> None:
        for _ in range(_BATCH):
            try:
                packet, options, _, sender = raw.recvmsg(_MAX_BYTES, socket.CMSG_SPACE(20))
            except OSError:
                return
            if version == 4:
                local, packet = packet[16:20], packet[4 * (packet[0] & 0xF) :]
            else:
                local = options[0][2][:16]
            source = Endpoint(parse_address(sender[0]), int.from_bytes(packet[:2]))
            self._on_datagram(packet[_UDP.size :], source, parse_address(local))
