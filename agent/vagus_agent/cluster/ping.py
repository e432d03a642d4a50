"""Pings from this node's address in a pod network. The kernel at the other end answers, so no port has to be open."""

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

# By IP version: the socket's family and protocol, and the types of an echo request and its reply.
_ICMP: Final = {4: (socket.AF_INET, socket.IPPROTO_ICMP, 8, 0), 6: (socket.AF_INET6, socket.IPPROTO_ICMPV6, 128, 129)}


class Pinger:
    def __init__(self, source: Address, on_reply: Callable[[Address], None]) -> None:
        """Raises OSError: without CAP_NET_RAW, or when `source` is gone."""
        family, protocol, request, reply = _ICMP[source.version]
        # Identifier, sequence number and payload.
        self._token = secrets.token_bytes(12)
        # The kernel replaces the checksum for IPv6.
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

    def send(self, to: Address) -> None:
        # One that cannot be sent counts as unanswered.
        with suppress(OSError):
            self._socket.sendto(self._request, (str(to), 0))

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        with suppress(OSError):
            data, sender = self._socket.recvfrom(128)
            icmp = data[-len(self._request) :]
            if icmp[4:] == self._token and icmp[0] == self._reply:
                self._on_reply(ip_address(sender[0]))
