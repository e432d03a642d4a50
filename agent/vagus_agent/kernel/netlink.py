"""Minimal netlink helpers for requests that run every second, where pyroute2 would use many times more CPU."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from math import inf
from typing import Final

ROUTE, NETFILTER, GENERIC = 0, 12, 16
ACK, REPLACE, EXCLUSIVE, DUMP, CREATE, APPEND = 0x4, 0x100, 0x200, 0x300, 0x400, 0x800

_REQUEST: Final = 0x1
_ERROR, _DONE = 2, 3
_NESTED: Final = 0x8000
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")
_TIMEOUT_S: Final = 5.0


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


def request(protocol: int, *messages: bytes, max_bytes: float = inf) -> list[bytes]:
    """Send the messages and return the bodies of the replies. One message must have the flag ACK or DUMP.

    A dump is cut short once it exceeds `max_bytes`. Raises OSError.
    """
    replies: list[bytes] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.settimeout(_TIMEOUT_S)
        kernel.send(b"".join(messages))
        while max_bytes >= 0:
            data = kernel.recv(65536)
            max_bytes -= len(data)
            while data:
                length, kind, _, _, _ = _HEADER.unpack_from(data)
                if kind in (_ERROR, _DONE):
                    if code := -struct.unpack_from("=i", data, _HEADER.size)[0]:
                        raise OSError(code, os.strerror(code))
                    return replies
                replies.append(data[_HEADER.size : length])
                data = data[(length + 3) & ~3 :]
    return replies
