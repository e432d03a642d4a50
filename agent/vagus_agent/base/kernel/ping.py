"""Sends pings from one of this node's addresses. The remote kernel answers, so no port has to be open."""

from __future__ import annotations

import asyncio
import secrets
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from vagus_agent.config import Address

# For each IP version: the socket's family and protocol, and the ICMP types of an echo request and an echo reply.
_ICMP: Final = {4: (socket.AF_INET, socket.IPPROTO_ICMP, 8, 0), 6: (socket.AF_INET6, socket.IPPROTO_ICMPV6, 128, 129)}


class Pinger:
    def __init__(self, source: Address, on_reply: Callable[[Address], None]) -> None:
        """Open a raw ICMP socket. Raises OSError without CAP_NET_RAW, or if the address `source` does not exist."""
        family, protocol, request, reply = _ICMP[source.version]
        # These random bytes serve as the ping's identifier, sequence number and payload.
        self._token = secrets.token_bytes(12)
        # Compute the ICMP checksum. For IPv6, the kernel overwrites it.
        total = sum(struct.unpack("!6H", self._token)) + (request << 8)
        self._request = struct.pack("!BxH", request, 0xFFFF - total % 0xFFFF) + self._token
        self._reply, self._on_reply = reply, on_reply
        self._socket = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
        try:
            self._socket.bind((str(source), 0))
        except OSError:
            self._socket.close()
            raise
        asyncio.get_running_loop().add_reader(self._socket, self._read)

    def send(self, target: Address) -> None:
        # A ping that cannot be sent counts as unanswered.
        with suppress(OSError):
            self._socket.sendto(self._request, (str(target), 0))

    def send_through(self, interface: str, target: Address) -> None:
        """Send a ping through `interface`, even if the routes prefer another one. Raises OSError.

        The reply is accepted on any interface.
        """
        with socket.socket(self._socket.family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, self._socket.proto) as bound:
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            bound.bind((self._socket.getsockname()[0], 0))
            bound.sendto(self._request, (str(target), 0))

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        with suppress(OSError):
            data, sender = self._socket.recvfrom(128)
            icmp = data[-len(self._request) :]
            if icmp[4:] == self._token and icmp[0] == self._reply:
                self._on_reply(ip_address(sender[0]))
