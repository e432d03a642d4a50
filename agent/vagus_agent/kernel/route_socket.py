"""Implements `ip route get`, `show`, `replace` and `del`, each as one netlink request.

The functions are synchronous, because the kernel's reply is already there when `send` returns. The agent reads its
routes at every check, and pyroute2's messages take many times longer to decode.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

from vagus_agent.kernel import netlink
from vagus_agent.kernel.entries import Route, RouteKind

# Constants from linux/netlink.h and linux/rtnetlink.h.
_RTMSG: Final = struct.Struct("=BBBBBBBBI")
_U32: Final = struct.Struct("=I")
_RTM_NEWROUTE, _RTM_DELROUTE, _RTM_GETROUTE = 24, 25, 26
_DST, _SRC, _IIF, _OIF, _GATEWAY, _PRIORITY, _PREFSRC, _METRICS, _TABLE, _MARK = 1, 2, 3, 4, 5, 6, 7, 8, 15, 16
_MTU, _ADVMSS = 2, 8
_RTM_GETLINK, _IFLA_IFNAME = 18, 3
_IFINFOMSG: Final = struct.Struct("=4xi8x")
_RTM_F_LOOKUP_TABLE, _RTNH_F_ONLINK = 0x1000, 0x4
_SCOPE_UNIVERSE, _SCOPE_LINK, _SCOPE_NOWHERE = 0, 253, 255
_SOL_NETLINK, _CAP_ACK, _EXT_ACK, _STRICT_CHECK = 270, 10, 11, 12
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
UNICAST, _UNREACHABLE = 1, 7
_KINDS: Final[dict[int, RouteKind]] = {UNICAST: "unicast", _UNREACHABLE: "unreachable"}


class LookupReply(NamedTuple):
    """The result of a route lookup.

    `kind` is the route type (RTN_*). `interface` is the index of the outgoing interface, or 0 if there is none.
    """

    kind: int
    table: int
    interface: int
    gateway: str | None
    source: str | None = None


class RouteEntry(NamedTuple):
    table: int
    protocol: int
    route: Route


def open_socket() -> socket.socket:
    kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    kernel.bind((0, 0))
    # An emulator or an old kernel may lack these options. Errors then have only an errno, and dumps are not filtered.
    with suppress(OSError):
        kernel.setsockopt(_SOL_NETLINK, _CAP_ACK, 1)
        kernel.setsockopt(_SOL_NETLINK, _EXT_ACK, 1)
        # Let the kernel filter route listings by table. Otherwise we would have to read all routes, which is slow on a
        # host with a full BGP table.
        kernel.setsockopt(_SOL_NETLINK, _STRICT_CHECK, 1)
    return kernel


def interface_index(kernel: socket.socket, name: str) -> int:
    """Return an interface's index. Raises OSError, with ENODEV if it does not exist.

    Unlike the ioctl SIOCGIFINDEX, this does not make the kernel run modprobe for a missing interface.
    """
    padded = struct.pack("16s", name.encode())
    reply = request(kernel, _RTM_GETLINK, 0, _IFINFOMSG.pack(0) + _pack({_IFLA_IFNAME: padded}))
    return int(_IFINFOMSG.unpack_from(reply)[0])


def get(kernel: socket.socket, address: str, source: str = "", mark: int = 0, incoming: int = 0) -> LookupReply:
    """Look up the route of a packet to `address`. Raises OSError.

    `incoming` is the index of the interface that the packet arrives on, or 0 for a packet sent by this host.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    bits = 128 if family == socket.AF_INET6 else 32
    query = {
        _DST: socket.inet_pton(family, address),
        _SRC: source and socket.inet_pton(family, source),
        _MARK: mark and _U32.pack(mark),
        _IIF: incoming and _U32.pack(incoming),
    }
    # For IPv4, the kernel always reports the main table unless RTM_F_LOOKUP_TABLE is set. For IPv6, the kernel reports
    # the real table anyway, and rejects the flag.
    flags = _RTM_F_LOOKUP_TABLE if family == socket.AF_INET else 0
    head = _RTMSG.pack(family, bits, bits if source else 0, 0, 0, 0, 0, 0, flags)
    reply = request(kernel, _RTM_GETROUTE, 0, head + _pack(query))
    *_, table, _, _, kind, _ = _RTMSG.unpack_from(reply)
    fields = _unpack(reply[_RTMSG.size :])
    return LookupReply(
        kind,
        _U32.unpack(fields[_TABLE])[0] if _TABLE in fields else table,
        _U32.unpack(fields[_OIF])[0] if _OIF in fields else 0,
        socket.inet_ntop(family, fields[_GATEWAY]) if _GATEWAY in fields else None,
        socket.inet_ntop(family, fields[_PREFSRC]) if _PREFSRC in fields else None,
    )


def show(
    kernel: socket.socket, family: int, name_of: Callable[[int], str], table: int = 0, protocol: int = 0
) -> list[RouteEntry]:
    """List the routes that are in `table` and have `protocol`. A value of 0 matches every table or every protocol.

    Some kernels ignore these filters, so the result may include other routes. `name_of` converts an interface index to
    the interface's name. Raises OSError.
    """
    head = _RTMSG.pack(_FAMILIES[family], 0, 0, 0, 0, protocol, 0, 0, 0)
    bodies = dump(kernel, _RTM_GETROUTE, head + _pack({_TABLE: table and _U32.pack(table)}))
    return [_parse_entry(body, family, name_of) for body in bodies]


def _parse_entry(body: bytes, family: int, name_of: Callable[[int], str]) -> RouteEntry:
    _, bits, _, _, table, protocol, _, kind, _ = _RTMSG.unpack_from(body)
    fields = _unpack(body[_RTMSG.size :])
    numbers = {key: _U32.unpack(fields[key])[0] for key in (_TABLE, _PRIORITY, _OIF) if key in fields}
    texts = {key: str(ip_address(fields[key])) for key in (_DST, _GATEWAY, _PREFSRC) if key in fields}
    metrics = _unpack(fields.get(_METRICS, b""))
    route = Route(
        family=family,
        destination=f"{texts.get(_DST, '0.0.0.0' if family == 4 else '::')}/{bits}",
        metric=numbers.get(_PRIORITY, 0),
        kind=_KINDS.get(kind, "other"),
        # The kernel reports `lo` as the device of an unreachable IPv6 route, although we added the route without a
        # device. Ignore `lo`, so that the route that we read equals the route that we added.
        device=name_of(numbers[_OIF]) if kind == UNICAST and numbers.get(_OIF) else None,
        gateway=texts.get(_GATEWAY),
        source=texts.get(_PREFSRC),
        mtu=_U32.unpack(metrics[_MTU])[0] if _MTU in metrics else 0,
    )
    return RouteEntry(numbers.get(_TABLE, table), protocol, route)


def replace(
    kernel: socket.socket, route: Route, interface: int, table: int, protocol: int, *, create: bool = True
) -> None:
    """Add or replace a route. `interface` is the index of its device, or 0 for none. Raises OSError.

    If `create` is false and there is no route to replace, the error is FileNotFoundError.
    """
    kind = _UNREACHABLE if route.kind == "unreachable" else UNICAST
    scope = _SCOPE_LINK if kind == UNICAST and route.gateway is None else _SCOPE_UNIVERSE
    metrics = _pack({_MTU: route.mtu and _U32.pack(route.mtu), _ADVMSS: route.mss and _U32.pack(route.mss)})
    body = _encode_route(route, interface, table, protocol, scope, kind) + _pack({_METRICS: metrics or None})
    request(kernel, _RTM_NEWROUTE, netlink.ACK | netlink.REPLACE | (netlink.CREATE if create else 0), body)


def delete(kernel: socket.socket, route: Route, interface: int, table: int, protocol: int) -> None:
    """Delete a route, regardless of its scope and type. Raises OSError."""
    request(kernel, _RTM_DELROUTE, netlink.ACK, _encode_route(route, interface, table, protocol, _SCOPE_NOWHERE, 0))


def _encode_route(route: Route, interface: int, table: int, protocol: int, scope: int, kind: int) -> bytes:
    family = _FAMILIES[route.family]
    address, _, bits = route.destination.partition("/")
    head = _RTMSG.pack(family, int(bits), 0, 0, 0, protocol, scope, kind, _RTNH_F_ONLINK if route.gateway else 0)
    return head + _pack(
        {
            _TABLE: _U32.pack(table),
            _DST: socket.inet_pton(family, address),
            _PRIORITY: _U32.pack(route.metric),
            _OIF: interface and _U32.pack(interface),
            _GATEWAY: route.gateway and socket.inet_pton(family, route.gateway),
            _PREFSRC: route.source and socket.inet_pton(family, route.source),
        }
    )


def _send(kernel: socket.socket, kind: int, flags: int, body: bytes) -> None:
    kernel.sendto(netlink.message(kind, flags, body), (0, 0))


def dump(kernel: socket.socket, kind: int, body: bytes) -> list[bytes]:
    """Request a listing, and return the body of each entry. Raises OSError."""
    _send(kernel, kind, netlink.DUMP, body)
    try:
        return list(netlink.replies(kernel))
    except FileNotFoundError:
        return []  # The kernel treats an empty table as nonexistent.


def request(kernel: socket.socket, kind: int, flags: int, body: bytes) -> bytes:
    """Send a request that has exactly one reply, and return the reply's body. Raises OSError."""
    _send(kernel, kind, flags, body)
    return next(netlink.replies(kernel), b"")


def _pack(attributes: Mapping[int, object]) -> bytes:
    """Encode the netlink attributes whose value is `bytes`. Any other value, such as 0 or "", omits its attribute."""
    return b"".join(netlink.attribute(kind, value) for kind, value in attributes.items() if isinstance(value, bytes))


def _unpack(data: bytes) -> dict[int, bytes]:
    return dict(netlink.attributes(data))
