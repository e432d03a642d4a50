"""Encodes and decodes netlink messages.

The agent sends some requests every second. pyroute2 would need many times more CPU for these requests than this module
does.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

# Protocols, flags and message types from linux/netlink.h.
ROUTE, SOCK_DIAG, NETFILTER, GENERIC = 0, 4, 12, 16
ACK, REPLACE, EXCLUSIVE, DUMP, CREATE, APPEND = 0x4, 0x100, 0x200, 0x300, 0x400, 0x800
ERROR, DONE = 2, 3
# The address family of each IP version.
FAMILIES: Final[dict[int, int]] = {4: socket.AF_INET, 6: socket.AF_INET6}

_REQUEST: Final = 0x1
# From linux/genetlink.h.
_CONTROL, _GET_FAMILY, _FAMILY_ID, _FAMILY_NAME = 0x10, 3, 1, 2
# `_ACK_TLVS` is the flag of an error reply that has attributes. `_EXPLANATION` is the attribute that holds the kernel's
# error text.
_ACK_TLVS, _EXPLANATION = 0x200, 1
_NESTED: Final = 0x8000
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")
_TIMEOUT_S: Final = 5.0
_SO_SNDBUFFORCE: Final = 32


class NetlinkMessage(NamedTuple):
    """A message from the kernel. In a notification, `port` identifies the socket that caused the change."""

    kind: int
    flags: int
    port: int
    body: bytes

    @property
    def is_last(self) -> bool:
        """Return whether this message ends a reply: an acknowledgement, an error or the end of a dump."""
        return self.kind in (ERROR, DONE)

    @property
    def errno(self) -> int:
        """Return the error number in the message that ends a reply, or 0 for success."""
        return -int(struct.unpack_from("=i", self.body)[0])

    @property
    def explanation(self) -> str:
        """Return the kernel's text for an error, or "" if there is none.

        This works only if the socket has the options NETLINK_EXT_ACK and NETLINK_CAP_ACK.
        """
        # The error number is followed by the request's header, and then by the attributes.
        has_text = self.kind == ERROR and self.flags & _ACK_TLVS
        fields = dict(attributes(self.body[4 + _HEADER.size :])) if has_text else {}
        return fields.get(_EXPLANATION, b"").rstrip(b"\0").decode(errors="replace")


def attribute(kind: int, value: bytes | str) -> bytes:
    data = value.encode() + b"\0" if isinstance(value, str) else value
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(data), kind) + data + bytes(-len(data) % 4)


def nested(kind: int, *parts: bytes) -> bytes:
    return attribute(kind | _NESTED, b"".join(parts))


def attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    offset = 0
    while offset + _ATTRIBUTE.size <= len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        yield kind & 0x3FFF, data[offset + _ATTRIBUTE.size : offset + length]
        offset += max((length + 3) & ~3, _ATTRIBUTE.size)


def message(kind: int, flags: int, *parts: bytes) -> bytes:
    body = b"".join(parts)
    return _HEADER.pack(_HEADER.size + len(body), kind, flags | _REQUEST, 1, 0) + body


def parse(data: bytes) -> Iterator[NetlinkMessage]:
    """Yield the messages in one datagram."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, kind, flags, _, port = _HEADER.unpack_from(data, offset)
        if length < _HEADER.size:
            return
        yield NetlinkMessage(kind, flags, port, data[offset + _HEADER.size : offset + length])
        offset += (length + 3) & ~3


def replies(kernel: socket.socket) -> Iterator[bytes]:
    """Yield the body of each reply, up to the acknowledgement or the end of the dump. Raises OSError."""
    while True:
        for reply in parse(kernel.recv(65536)):
            if not reply.is_last:
                yield reply.body
            elif reply.errno:
                raise OSError(reply.errno, reply.explanation or os.strerror(reply.errno))
            else:
                return


def request(protocol: int, *messages: bytes, max_bytes: float = inf) -> list[bytes]:
    """Send netlink messages to the kernel, and return the bodies of the replies. Raises OSError.

    One of the messages must have the flag ACK or DUMP, so that the kernel marks the end of its replies. Reading stops
    early once the replies exceed `max_bytes`.
    """
    bodies: list[bytes] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.settimeout(_TIMEOUT_S)
        batch = b"".join(messages)
        # The kernel rejects a datagram that is larger than the send buffer. It reports twice the buffer's usable size.
        if 2 * len(batch) > kernel.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF):
            with suppress(PermissionError):
                kernel.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, len(batch))
        kernel.send(batch)
        for body in replies(kernel):
            bodies.append(body)
            if (max_bytes := max_bytes - _HEADER.size - len(body)) < 0:
                break
    return bodies


def generic_family(name: str) -> int:
    """Return the message type of a family of generic netlink. Raises OSError."""
    [reply] = request(GENERIC, message(_CONTROL, ACK, bytes([_GET_FAMILY, 1, 0, 0]), attribute(_FAMILY_NAME, name)))
    return int(struct.unpack_from("=H", dict(attributes(reply[4:]))[_FAMILY_ID])[0])
