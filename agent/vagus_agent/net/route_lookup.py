"""`ip route get`, as one netlink request. Moving a fleet's pairs takes hundreds, and pyroute2 is slow to build and
parse them. The kernel has answered when `send` returns, so nothing is awaited."""

from __future__ import annotations

import os
import socket
import struct
from typing import Final, NamedTuple

# linux/netlink.h, linux/rtnetlink.h
_HEADER: Final = struct.Struct("=IHHII")
_RTMSG: Final = struct.Struct("=BBBBBBBBI")
_ATTRIBUTE: Final = struct.Struct("=HH")
_U32: Final = struct.Struct("=I")
_NLMSG_ERROR, _RTM_GETROUTE, _NLM_F_REQUEST = 2, 26, 1
_DST, _SRC, _IIF, _OIF, _GATEWAY, _TABLE, _MARK = 1, 2, 3, 4, 5, 15, 16
_RTM_F_LOOKUP_TABLE: Final = 0x1000
UNICAST: Final = 1


class Answer(NamedTuple):
    """`kind`: the route's type, RTN_*. `interface`: the index of the outgoing interface, 0 for none."""

    kind: int
    table: int
    interface: int
    gateway: str | None


def open_socket() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)


def get(kernel: socket.socket, address: str, source: str = "", mark: int = 0, incoming: int = 0) -> Answer:
    """The route of a packet to `address`; `incoming`: the index of the interface that it arrives on. Raises OSError."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    bits = 128 if family == socket.AF_INET6 else 32
    asked = {
        _DST: socket.inet_pton(family, address),
        _SRC: source and socket.inet_pton(family, source),
        _MARK: mark and _U32.pack(mark),
        _IIF: incoming and _U32.pack(incoming),
    }
    # Without the flag IPv4 always answers table main; IPv6 tells the truth and refuses the flag.
    flags = _RTM_F_LOOKUP_TABLE if family == socket.AF_INET else 0
    body = _RTMSG.pack(family, bits, bits if source else 0, 0, 0, 0, 0, 0, flags)
    for kind, value in asked.items():
        if isinstance(value, bytes):
            body += _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value
    kernel.sendto(_HEADER.pack(_HEADER.size + len(body), _RTM_GETROUTE, _NLM_F_REQUEST, 1, 0) + body, (0, 0))
    return _parse(kernel.recv(8192), family)


def _parse(data: bytes, family: int) -> Answer:
    length, kind, *_ = _HEADER.unpack_from(data)
    if kind == _NLMSG_ERROR:
        code = -struct.unpack_from("=i", data, _HEADER.size)[0]
        raise OSError(code, os.strerror(code))
    *_, table, _, _, route_kind, _ = _RTMSG.unpack_from(data, _HEADER.size)
    found, offset = {}, _HEADER.size + _RTMSG.size
    while offset < length:
        size, kind = _ATTRIBUTE.unpack_from(data, offset)
        found[kind] = data[offset + _ATTRIBUTE.size : offset + size]
        offset += max(size + 3 & ~3, _ATTRIBUTE.size)
    return Answer(
        route_kind,
        _U32.unpack(found[_TABLE])[0] if _TABLE in found else table,
        _U32.unpack(found[_OIF])[0] if _OIF in found else 0,
        socket.inet_ntop(family, found[_GATEWAY]) if _GATEWAY in found else None,
    )
