"""Reads and writes the kernel's routes and rules. `Kernel` defines the methods, and `Netlink` implements them."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import socket
import struct
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from ipaddress import ip_address
from typing import Final, Protocol

from vagus_agent.base.kernel import netlink, route_socket, rules
from vagus_agent.base.kernel.entries import Route, Rule, StrayRoute
from vagus_agent.config import SteeringConfig


class SteeringError(Exception):
    """The kernel rejected or does not support a routing request. The message names the request and the reason."""


# Two of the events that `Kernel.events` yields. After either one, a vagus route may have appeared in another table, so
# all tables must be searched.
ROUTE_CHANGED: Final = "a route was changed"
EVENTS_LOST: Final = "events were lost"


@dataclass(frozen=True, slots=True)
class InterfaceState:
    """The state of a network interface.

    `addressed` is True if the interface has an IPv4 address. When an interface loses its last IPv4 address, the kernel
    deletes every IPv4 route through that interface.
    """

    index: int
    up: bool
    addressed: bool = True


@dataclass(frozen=True, slots=True)
class RouteTable:
    """The contents of vagus's routing table. `foreign` holds other programs' routes, which vagus never changes."""

    own: frozenset[Route]
    foreign: frozenset[Route]


@dataclass(frozen=True, slots=True)
class Lookup:
    """The result of a kernel route lookup. If there is no route, `error` explains why."""

    device: str | None = None
    gateway: str | None = None
    table: int = 0
    error: str = ""
    # The source address that the kernel would choose.
    source: str | None = field(default=None, compare=False)


class Kernel(Protocol):
    """Access to the kernel's routes and rules.

    All methods may raise SteeringError. Only routes and rules with our protocol number are ever written.
    """

    @property
    def families(self) -> tuple[int, ...]:
        """The IP versions that this host supports: 4, 6 or both. Available after `open`."""

    async def open(self) -> None: ...

    async def close(self) -> None: ...

    async def interface(self, name: str) -> InterfaceState | None: ...

    async def routes(self) -> RouteTable: ...

    async def strays(self) -> frozenset[StrayRoute]:
        """Return vagus's routes that are in the wrong routing table. They are recognized by their protocol number.

        This scans every table, so do not call it on every check.
        """

    async def rules(self) -> frozenset[Rule]:
        """Return all routing rules on this host, including those of other programs."""

    async def replace(self, route: Route) -> None: ...

    async def remove(self, route: Route) -> None:
        """Remove a route from our table. A route that does not exist is ignored."""

    async def remove_stray(self, stray: StrayRoute) -> None:
        """Remove one of our routes from another table. A route that does not exist is ignored."""

    async def add_rule(self, rule: Rule) -> None:
        """Add a routing rule, unless it already exists."""

    async def remove_rule(self, rule: Rule) -> None:
        """Remove a routing rule, if it exists."""

    async def lookup(self, address: str, source: str = "", mark: int = 0) -> Lookup:
        """Return the current route from `source` to `address`. If `source` is empty, the kernel chooses the source."""

    async def drop_reason(self, peer: str, own: str, device: str) -> str:
        """Check whether the kernel would drop a packet from `peer` to `own` that arrives on `device`.

        Return the reason, or "" if the kernel would accept the packet. The usual reason is strict rp_filter.
        """

    def events(self) -> AsyncIterator[str]:
        """Yield a short description of each change by another program that may affect our routes.

        An event gives no details, and may be sent although our routes are unaffected.
        """


# Constants from linux/rtnetlink.h.
_RTM_NEWLINK, _RTM_DELLINK, _RTM_NEWADDR, _RTM_DELADDR, _RTM_NEWROUTE, _RTM_DELROUTE = 16, 17, 20, 21, 24, 25
_RTM_NEWRULE, _RTM_DELRULE = 32, 33
_GROUPS: Final = 0x1 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400 | (1 << 18)  # links; IPv4 and IPv6 addresses, routes, rules
_RT_TABLE_COMPAT: Final = 252
# The family, prefix length and protocol (static) of a route to a relay; see wireguard/relay.py.
_RELAY_ROUTE: Final = (socket.AF_INET, 16, 4)
_IFF_UP: Final = 1
_SIOCGIFNAME, _SIOCGIFFLAGS, _SIOCGIFADDR = 0x8910, 0x8913, 0x8915
_NO_ROUTE_ERRNOS: Final = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EACCES, errno.EINVAL)


def has_ipv6() -> bool:
    """Return whether IPv6 is available. A kernel can be built or booted without it."""
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_DGRAM).close()
    except OSError:
        return False
    return True


class Netlink:
    """Implements `Kernel` for the network namespace in which `open` is called."""

    def __init__(self, settings: SteeringConfig) -> None:
        self._settings = settings
        self._events: socket.socket | None = None
        self._routes: socket.socket | None = None
        self._port = 0
        self._control: socket.socket | None = None
        self.families: tuple[int, ...] = ()

    async def open(self) -> None:
        if self._routes is not None:
            return
        try:
            self.families = (4, 6) if has_ipv6() else (4,)
            self._events = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
            self._events.setblocking(False)
            self._events.bind((0, _GROUPS))
            self._control = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            self._routes = route_socket.open_socket()
            self._port = self._routes.getsockname()[0]
        except OSError as error:
            await self.close()
            raise SteeringError(f"cannot open a netlink socket: {error}") from error

    async def close(self) -> None:
        for control in (self._events, self._control, self._routes):
            if control is not None:
                control.close()
        self._events = self._control = self._routes = None

    async def interface(self, name: str) -> InterfaceState | None:
        """Return the state of an interface, or None if it does not exist.

        This uses ioctls, which take microseconds. Dumping all links takes about 0.1 s on a Pi with many containers.
        """
        try:
            index = self._interface_index(name)
            (flags,) = struct.unpack_from("H", self._ioctl(_SIOCGIFFLAGS, struct.pack("16s16x8x", name.encode())), 16)
        except OSError as error:
            if error.errno in (errno.ENODEV, errno.ENXIO):
                return None
            raise SteeringError(f"cannot query interface {name}: {error.strerror}") from error
        return InterfaceState(index, bool(flags & _IFF_UP), self._has_ipv4_address(name))

    def _has_ipv4_address(self, name: str) -> bool:
        try:
            self._ioctl(_SIOCGIFADDR, struct.pack("16sH14x8x", name.encode(), socket.AF_INET))
        except OSError as error:
            return error.errno != errno.EADDRNOTAVAIL
        return True

    def _ioctl(self, request: int, argument: bytes) -> bytes:
        if self._control is None:
            raise SteeringError("netlink is not open")
        return fcntl.ioctl(self._control, request, argument)

    def _interface_index(self, name: str) -> int:
        """Return an interface's index. Raises OSError with ENODEV if it does not exist."""
        if self._routes is None:
            raise SteeringError("netlink is not open")
        return route_socket.interface_index(self._routes, name)

    def _interface_name(self, index: int) -> str:
        try:
            found = self._ioctl(_SIOCGIFNAME, struct.pack("16xi12x8x", index))
        except OSError:
            return f"#{index}"
        return found[:16].partition(b"\0")[0].decode(errors="replace")

    async def routes(self) -> RouteTable:
        table, protocol = self._settings.table, self._settings.protocol
        entries = [
            entry for entry in await self._list_routes(f"read table {table}", table=table) if entry.table == table
        ]
        own = frozenset(entry.route for entry in entries if entry.protocol == protocol)
        return RouteTable(own, frozenset(entry.route for entry in entries if entry.protocol != protocol))

    async def strays(self) -> frozenset[StrayRoute]:
        table, protocol = self._settings.table, self._settings.protocol
        entries = await self._list_routes("search other tables for our routes", protocol=protocol)
        return frozenset(
            StrayRoute(entry.table, entry.route)
            for entry in entries
            if entry.table != table and entry.protocol == protocol
        )

    async def rules(self) -> frozenset[Rule]:
        with _explaining_errors("read the rules"):
            return frozenset(rule for rule in rules.show(await self._route_socket()) if rule.family in self.families)

    async def replace(self, route: Route) -> None:
        await self._write(f"set route {route}", route_socket.replace, route, self._settings.table)

    async def remove(self, route: Route) -> None:
        await self.remove_stray(StrayRoute(self._settings.table, route))

    async def remove_stray(self, stray: StrayRoute) -> None:
        # ENODEV counts as success, because the kernel deletes a route together with its interface.
        ignored_errnos = (errno.ESRCH, errno.ENODEV)
        await self._write(f"remove route {stray}", route_socket.delete, stray.route, stray.table, ignored_errnos)

    async def add_rule(self, rule: Rule) -> None:
        with _explaining_errors(f"add {rule}"):
            rules.add(await self._route_socket(), rule)

    async def remove_rule(self, rule: Rule) -> None:
        with _explaining_errors(f"remove {rule}"):
            rules.delete(await self._route_socket(), rule)

    async def lookup(self, address: str, source: str = "", mark: int = 0) -> Lookup:
        error_prefix = f"cannot look up the route to {address}{f' from {source}' if source else ''}"
        try:
            reply = route_socket.get(await self._route_socket(), address, source, mark)
        except OSError as error:
            if error.errno in _NO_ROUTE_ERRNOS:
                return Lookup(error=f"{error_prefix}: {error.strerror}")
            raise SteeringError(
                f"{error_prefix}: {_explain_errno(error.errno or 0, error.strerror or str(error))}"
            ) from error
        if reply.kind != route_socket.UNICAST:
            return Lookup(table=reply.table, error=f"{error_prefix}: type {reply.kind}")
        device = self._interface_name(reply.interface) if reply.interface else None
        return Lookup(device, reply.gateway, reply.table, source=reply.source)

    async def drop_reason(self, peer: str, own: str, device: str) -> str:
        if ip_address(own).version == 6:
            return ""
        interface = await self.interface(device)
        if interface is None:
            return f"interface {device} is missing"
        try:
            route_socket.get(await self._route_socket(), own, peer, incoming=interface.index)
        except OSError as error:
            if error.errno in (errno.EINVAL, errno.EXDEV):
                return f"strict rp_filter drops {peer} → {own} when it arrives on {device}"
            refusal = f"cannot accept {peer} → {own} on {device}: {error.strerror}"
            if error.errno in _NO_ROUTE_ERRNOS:
                return refusal
            raise SteeringError(refusal) from error
        return ""

    async def _route_socket(self) -> socket.socket:
        await self.open()
        assert self._routes is not None
        return self._routes

    async def events(self) -> AsyncIterator[str]:
        """Yield a description of each change by another program that may affect our routes.

        Only the headers of the kernel's notifications are parsed, to keep this cheap on a busy host.
        """
        if self._events is None:
            raise SteeringError("netlink is not open")
        loop = asyncio.get_running_loop()
        while True:
            try:
                data = await loop.sock_recv(self._events, 65536)
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise SteeringError(f"cannot read netlink events: {error}") from error
                yield EVENTS_LOST
                continue
            for description in _describe_notifications(data, self._settings, self._port):
                yield description

    async def _list_routes(self, action: str, table: int = 0, protocol: int = 0) -> list[route_socket.RouteEntry]:
        kernel, name_of = await self._route_socket(), cache(self._interface_name)
        with _explaining_errors(action):
            return [
                entry
                for family in self.families
                for entry in route_socket.show(kernel, family, name_of, table, protocol)
            ]

    async def _write(
        self, action: str, write: Callable[..., None], route: Route, table: int, ignored_errnos: tuple[int, ...] = ()
    ) -> None:
        """Call the function `write` to add or delete a route. Errors in `ignored_errnos` count as success."""
        kernel = await self._route_socket()
        try:
            write(
                kernel,
                route,
                self._interface_index(route.device) if route.device else 0,
                table,
                self._settings.protocol,
            )
        except OSError as error:
            if error.errno not in ignored_errnos:
                text = f"there is no interface {route.device}" if error.errno == errno.ENODEV else error.strerror
                raise SteeringError(
                    f"cannot {action}: {_explain_errno(error.errno or 0, text or str(error))}"
                ) from error


@contextmanager
def _explaining_errors(action: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        reason = _explain_errno(error.errno or 0, error.strerror or str(error))
        raise SteeringError(f"cannot {action}: {reason}") from error


def _explain_errno(code: int, text: str) -> str:
    """Return the kernel's error message, with a suggested fix if one is known."""
    remedies = {
        errno.EPERM: "not permitted: needs CAP_NET_ADMIN (run as root, or AmbientCapabilities=CAP_NET_ADMIN)",
        errno.EAFNOSUPPORT: "this host has no such address family",
        errno.EOPNOTSUPP: "this kernel does not support it",
    }
    if "prefsrc" in text or "source address" in text:
        return f"{text}: is the service address on lo? (sudo ip addr add ADDRESS dev lo)"
    return remedies.get(code, text)


def _describe_notifications(data: bytes, settings: SteeringConfig, own_port: int) -> list[str]:
    """Return a description of each relevant netlink notification in `data`, skipping those that we caused."""
    descriptions = []
    for kind, flags, port, body in netlink.parse(data):
        if port != own_port or kind in (_RTM_NEWLINK, _RTM_DELLINK):
            if kind in (_RTM_NEWLINK, _RTM_DELLINK):
                descriptions.append("an interface changed")
            elif kind == _RTM_DELADDR:
                descriptions.append("an address was removed")
            elif kind == _RTM_NEWADDR:
                # The second byte of struct ifaddrmsg is the prefix length. Report only /32 and /128 addresses, because
                # service addresses normally have these lengths. Other addresses would cause needless events, because
                # routers announce them again every few seconds.
                if len(body) >= 2 and body[1] in (32, 128):
                    descriptions.append("an address was added")
            elif kind == _RTM_DELRULE:
                descriptions.append("a rule was removed")
            elif kind == _RTM_NEWRULE:
                descriptions.append("a rule was added")
            elif kind in (_RTM_NEWROUTE, _RTM_DELROUTE) and len(body) >= 12:
                # In struct rtmsg, byte 4 is the table and byte 5 is the protocol. A table number above 255 does not fit
                # in a byte, and appears as RT_TABLE_COMPAT.
                table, protocol = body[4], body[5]
                in_our_table = table == (settings.table if settings.table < 256 else _RT_TABLE_COMPAT)
                is_own = protocol == settings.protocol
                if is_own or (in_our_table and kind == _RTM_NEWROUTE and flags & netlink.REPLACE):
                    descriptions.append(ROUTE_CHANGED)
                elif body[1] <= 1:
                    # Default routes matter because a VPN may add its routing rule first and its default route only
                    # later. Some VPNs use two /1 routes instead of a /0.
                    descriptions.append("a default route changed")
                elif kind == _RTM_DELROUTE and (body[0], body[1], protocol) == _RELAY_ROUTE:
                    descriptions.append("a static route was removed")
    return descriptions
