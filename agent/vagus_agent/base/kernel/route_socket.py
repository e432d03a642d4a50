"""Implements `ip route get`, `show`, `replace` and `del`, each as one netlink request.

The messages are pyroute2's, and travel over a plain socket. The functions are synchronous, because the kernel's reply
is already there when `send` returns.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple

from vagus_agent.base.kernel import netlink
from vagus_agent.base.kernel.entries import Route, RouteKind

# Constants from linux/netlink.h and linux/rtnetlink.h.
_RTM_NEWROUTE, _RTM_DELROUTE, _RTM_GETROUTE = 24, 25, 26
_RTM_GETLINK, _IFLA_IFNAME = 18, 3
_IFINFOMSG: Final = struct.Struct("=4xi8x")
_RTM_F_LOOKUP_TABLE, _RTNH_F_ONLINK = 0x1000, 0x4
_SCOPE_UNIVERSE, _SCOPE_LINK, _SCOPE_NOWHERE = 0, 253, 255
_SOL_NETLINK, _CAP_ACK, _EXT_ACK, _STRICT_CHECK = 270, 10, 11, 12
UNICAST, _UNREACHABLE = 1, 7
_KINDS: Final[dict[int, RouteKind]] = {UNICAST: "unicast", _UNREACHABLE: "unreachable"}
# The number of messages in each cache. pyroute2 is slow, and the agent repeats its lookups and listings at every check.
_CACHED: Final = 1024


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
    reply = request(kernel, _RTM_GETLINK, 0, _IFINFOMSG.pack(0) + netlink.attribute(_IFLA_IFNAME, padded))
    return int(_IFINFOMSG.unpack_from(reply)[0])


def get(kernel: socket.socket, address: str, source: str = "", mark: int = 0, incoming: int = 0) -> LookupReply:
    """Look up the route of a packet to `address`. Raises OSError.

    `incoming` is the index of the interface that the packet arrives on, or 0 for a packet sent by this host.
    """
    reply = _decode(request(kernel, _RTM_GETROUTE, 0, _encode_lookup(address, source, mark, incoming)))
    table, interface = reply.get_attr("RTA_TABLE", reply["table"]), reply.get_attr("RTA_OIF", 0)
    return LookupReply(reply["type"], table, interface, reply.get_attr("RTA_GATEWAY"), reply.get_attr("RTA_PREFSRC"))


@lru_cache(maxsize=_CACHED)
def _encode_lookup(address: str, source: str, mark: int, incoming: int) -> bytes:
    # For IPv4, the kernel always reports the main table unless RTM_F_LOOKUP_TABLE is set. For IPv6, the kernel reports
    # the real table anyway, and rejects the flag.
    family, bits, flags = (socket.AF_INET6, 128, 0) if ":" in address else (socket.AF_INET, 32, _RTM_F_LOOKUP_TABLE)
    query = {"RTA_DST": address, "RTA_SRC": source, "RTA_MARK": mark, "RTA_IIF": incoming}
    return _encode(query, family=family, dst_len=bits, src_len=bits if source else 0, flags=flags)


def show(
    kernel: socket.socket, family: int, name_of: Callable[[int], str], table: int = 0, protocol: int = 0
) -> list[RouteEntry]:
    """List the routes that are in `table` and have `protocol`. A value of 0 matches every table or every protocol.

    Some kernels ignore these filters, so the result may include other routes. `name_of` converts an interface index to
    the interface's name. Raises OSError.
    """
    bodies = dump(kernel, _RTM_GETROUTE, _encode({"RTA_TABLE": table}, family=netlink.FAMILIES[family], proto=protocol))
    return [_parse_entry(body, family, name_of(index) if (index := _interface_of(body)) else None) for body in bodies]


@lru_cache(maxsize=_CACHED)
def _interface_of(body: bytes) -> int:
    message = _decode(body)
    # The kernel reports `lo` as the device of an unreachable IPv6 route, although we added the route without a device.
    # Ignore `lo`, so that the route that we read equals the route that we added.
    return int(message.get_attr("RTA_OIF", 0)) if message["type"] == UNICAST else 0


@lru_cache(maxsize=_CACHED)
def _parse_entry(body: bytes, family: int, device: str | None) -> RouteEntry:
    message = _decode(body)
    route = Route(
        family=family,
        destination=f"{message.get_attr('RTA_DST', '0.0.0.0' if family == 4 else '::')}/{message['dst_len']}",
        metric=message.get_attr("RTA_PRIORITY", 0),
        kind=_KINDS.get(message["type"], "other"),
        device=device,
        gateway=message.get_attr("RTA_GATEWAY"),
        source=message.get_attr("RTA_PREFSRC"),
        mtu=message.get_nested("RTA_METRICS", "RTAX_MTU") or 0,
    )
    return RouteEntry(message.get_attr("RTA_TABLE", message["table"]), message["proto"], route)


def replace(
    kernel: socket.socket, route: Route, interface: int, table: int, protocol: int, *, create: bool = True
) -> None:
    """Add or replace a route. `interface` is the index of its device, or 0 for none. Raises OSError.

    If `create` is false and there is no route to replace, the error is FileNotFoundError.
    """
    kind = _UNREACHABLE if route.kind == "unreachable" else UNICAST
    scope = _SCOPE_LINK if kind == UNICAST and route.gateway is None else _SCOPE_UNIVERSE
    metrics = [metric for metric in (("RTAX_MTU", route.mtu), ("RTAX_ADVMSS", route.mss)) if metric[1]]
    body = _encode_route(route, interface, table, protocol, scope, kind, metrics and {"attrs": metrics})
    request(kernel, _RTM_NEWROUTE, netlink.ACK | netlink.REPLACE | (netlink.CREATE if create else 0), body)


def delete(kernel: socket.socket, route: Route, interface: int, table: int, protocol: int) -> None:
    """Delete a route, regardless of its scope and type. Raises OSError."""
    request(kernel, _RTM_DELROUTE, netlink.ACK, _encode_route(route, interface, table, protocol, _SCOPE_NOWHERE, 0))


def _encode_route(
    route: Route, interface: int, table: int, protocol: int, scope: int, kind: int, metrics: object = None
) -> bytes:
    address, _, bits = route.destination.partition("/")
    attributes = {
        "RTA_TABLE": table,
        "RTA_DST": address,
        "RTA_PRIORITY": route.metric,
        "RTA_OIF": interface,
        "RTA_GATEWAY": route.gateway,
        "RTA_PREFSRC": route.source,
        "RTA_METRICS": metrics,
    }
    family, flags = netlink.FAMILIES[route.family], _RTNH_F_ONLINK if route.gateway else 0
    return _encode(attributes, family=family, dst_len=int(bits), proto=protocol, scope=scope, type=kind, flags=flags)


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


def _route_message(data: bytes | None = None) -> Any:
    from pyroute2.netlink.rtnl.rtmsg import rtmsg

    return rtmsg(data)


def _encode(attributes: Mapping[str, object], **header: int) -> bytes:
    """Return the body of a route message. Attributes that are 0 or empty are left out."""
    message = _route_message()
    message.update(header, attrs=[(name, value) for name, value in attributes.items() if value])
    message.encode()
    return next(netlink.parse(bytes(message.data))).body


def _decode(body: bytes) -> Any:
    message = _route_message(netlink.message(_RTM_NEWROUTE, 0, body))
    message.decode()
    return message
