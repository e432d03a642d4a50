"""The UDP sockets that send and receive probes.

Most probes are *pinned*: they are forced through their path's interface. A reply leaves through the interface on which
the probe arrived. The probes that verify a move or check a route are not pinned. The kernel routes them like normal
traffic.

There is one socket per address family, bound to the node's service address. Probes therefore have the same addresses as
real traffic, and the same routes, firewall rules and AllowedIPs apply to them.

The kernel records when each packet arrives (SO_TIMESTAMPNS), so that a slow event loop does not look like a slow link.
Probing also works where these timestamps are missing, for example under an emulator.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import logging
import os
import socket
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from vagus_agent.base.component import Component
from vagus_agent.base.kernel import route_socket
from vagus_agent.base.kernel.addresses import missing_addresses
from vagus_agent.base.kernel.routes import has_ipv6
from vagus_agent.config import Address, Config
from vagus_agent.links.prober import ProbeDatagram, Prober
from vagus_agent.overlay.mtu import route_mtus
from vagus_agent.overlay.peer_list import Listing
from vagus_protocol.probe import MAX_WIDE, ROUTE_NOTICE, enclosed

log = logging.getLogger("vagus")

# Linux socket options that Python's socket module does not define.
_SO_TIMESTAMPNS: Final = 35
_IP_PKTINFO: Final = 8
_DISCARD_PORT: Final = 9
# The layouts of struct timespec, by size in bytes. A 32-bit program receives two 32-bit numbers.
_TIMESPECS: Final = {16: struct.Struct("@qq"), 8: struct.Struct("@ii")}
_PKTINFO4: Final = struct.Struct("@i4s4s")
_PKTINFO6: Final = struct.Struct("@16sI")
_ANCILLARY: Final = socket.CMSG_SPACE(max(_TIMESPECS)) + socket.CMSG_SPACE(max(_PKTINFO4.size, _PKTINFO6.size))
# A socket is read for at most this many seconds at a time. On a slow machine, probes can arrive as fast as they are
# answered, and the agent's other tasks and its watchdog must still get their turn.
_READ_FOR_S: Final = 0.02
# Timeouts are not checked while echoes may be waiting unread, but at least once in this many seconds.
_BACKLOG_WAIT_S: Final = 0.5
_SIOCGIFMTU: Final = 0x8921
_IFREQ: Final = struct.Struct("@16si20x")
# The bytes of the IPv6 and UDP headers. For a peer that is probed over IPv4, `Prober` allows for the shorter header.
_HEADER_BYTES: Final = 48
# Maximum plausible age of a kernel timestamp, in seconds. An older one means that the wall clock has jumped.
_MAX_HOLD_S: Final = 5.0
_REFUSALS: Final = {
    errno.ENODEV: "interface {interface} is gone",
    errno.ENXIO: "interface {interface} is gone",
    errno.ENETUNREACH: "no route to {peer} on {interface}",
    errno.EHOSTUNREACH: "no route to {peer} on {interface}",
    errno.ENETDOWN: "interface {interface} is down",
    errno.EPERM: "a local firewall rule rejects probes on {interface}",
    errno.EACCES: "no route to {peer} on {interface}",
    errno.EINVAL: "this node's service address is not on any interface",
    errno.EADDRNOTAVAIL: "this node's service address is not on any interface",
    errno.ENOKEY: "{interface} has no key or endpoint for {peer}",
    errno.EDESTADDRREQ: "{interface} has no endpoint for {peer}",
}


class ProbeSockets(Component):
    """Connects a `Prober` to real sockets and timers. `now` must return the event loop's time."""

    def __init__(
        self,
        config: Config,
        prober: Prober,
        on_results: Callable[[float], None],
        now: Callable[[], float],
        on_wake: Callable[[float], None] = lambda _: None,
    ) -> None:
        """`on_results` collects the prober's results, and `on_wake` runs just before probes are sent.

        Both are called with the current time.
        """
        self._config = config
        self._prober = prober
        self._on_results = on_results
        self._on_wake = on_wake
        self._now = now
        # A peer's agent can send a message inside a probe packet; see `enclose`. This callback receives the peer, the
        # path and the authenticated message.
        self.on_enclosed: Callable[[str, str, bytes], None] | None = None
        # Called with the peer and the path that the peer's traffic now takes; see `announce_route`.
        self.on_peer_route: Callable[[str, str], None] = lambda _peer, _path: None
        # Called with each JSON datagram (probes are never JSON). Returns True if the datagram was a redirect, in which
        # a controller tells this node which broker to use.
        self.on_redirect: Callable[[bytes], bool] = lambda _: False
        self._sockets: dict[int, socket.socket] = {}
        # A send-only IPv6 socket for each path, bound to the path's interface.
        self._bound_sockets: dict[str, socket.socket] = {}
        self._targets: dict[str, tuple[socket.socket, tuple[str, int], bytes]] = {}
        # Maps each (peer, path) to what `sendmsg` needs: the socket, the destination, and the control message that
        # selects the path's interface.
        self._send_params: dict[tuple[str, str], tuple[socket.socket, tuple[str, int], tuple[int, int, bytes]]] = {}
        self._peer_of: dict[str, str] = {}
        self._interface_of = {path.name: path.interface for path in config.paths}
        self._index_of: dict[str, int] = {}
        self._path_of: dict[int, str] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = 0.0
        # Maps the IP version of each socket that has unread datagrams to the time until which timeouts wait for them.
        self._backlog: dict[int, float] = {}

    async def start(self) -> None:
        self.open()

    async def stop(self) -> None:
        self.close()

    def open(self) -> None:
        """Bind the sockets and start probing. Raises OSError if a service address is not on this machine."""
        # A node that gets its peers from the controller must listen even if it has no peers yet. The controller may
        # need to send the broker's address to the probe port. A clone has no peers, and may lack the addresses.
        if not self._config.peers and (self._config.roster is None or missing_addresses(self._config.addresses)):
            return
        for address in self._config.addresses:
            if address.version not in self._sockets and (address.version == 4 or has_ipv6()):
                self._sockets[address.version] = _open_socket(address, self._config.probe.port)
        self._index_peers()
        self._loop = asyncio.get_running_loop()
        for version, sock in self._sockets.items():
            self._loop.add_reader(sock, self._on_readable, version, sock)
        self._poll()

    def reconfigure(self, config: Config) -> None:
        """Switch to a new set of peers. Call this after updating the prober.

        If these are the first peers, this opens the sockets and may raise OSError like `open`.
        """
        self._config = config
        if self._sockets:
            self._index_peers()
            self._poll()
        else:
            self.open()

    def _index_peers(self) -> None:
        """Rebuild the tables that map each peer to its socket and addresses."""
        self._peer_of.clear()
        self._targets.clear()
        own = {address.version: address for address in reversed(self._config.addresses)}
        for peer in self._config.peers:
            for address in peer.addresses:
                self._peer_of[str(address)] = peer.name
            target = next((address for address in peer.addresses if address.version in self._sockets), None)
            if target is not None:
                source = own[target.version].packed
                destination = (str(target), self._config.probe.port)
                self._targets[peer.name] = (self._sockets[target.version], destination, source)
        self._prober.ipv4_peers = {name for name, (sock, *_) in self._targets.items() if sock.family == socket.AF_INET}
        self.interfaces_changed()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for sock in self._sockets.values():
            self._loop.remove_reader(sock)
            sock.close()
        self._sockets.clear()
        self._close_bound_sockets()

    def _close_bound_sockets(self) -> None:
        for sock in self._bound_sockets.values():
            sock.close()
        self._bound_sockets.clear()

    def interfaces_changed(self, _: Mapping[str, int | None] | None = None) -> None:
        """Look up the interface indexes again, because a recreated tunnel gets a new index."""
        self._index_of.clear()
        self._send_params.clear()
        self._close_bound_sockets()
        for path, interface in self._interface_of.items():
            try:
                with route_socket.open_socket() as kernel:
                    self._index_of[path] = route_socket.interface_index(kernel, interface)
            except OSError:
                continue
        self._path_of = {index: path for path, index in self._index_of.items()}
        self.read_mtus()

    def read_mtus(self) -> None:
        """Set the size of each path's full-size probes to the largest that its interface and its routes allow."""
        limits = route_mtus(self._config)
        self._prober.wide_bytes = {
            path: self._wide_bytes(self._interface_of[path], limits.get(path, 0)) for path in self._index_of
        }

    def _wide_bytes(self, interface: str, limit: int) -> int:
        """Return the UDP payload size for a full-size IPv6 probe on the interface, or 0 if the MTU is unknown.

        `limit` is the MTU set on the path's routes, or 0 if they have none.
        """
        try:
            reply = fcntl.ioctl(next(iter(self._sockets.values())), _SIOCGIFMTU, _IFREQ.pack(interface.encode(), 0))
        except (OSError, StopIteration):
            return 0
        mtu: int = _IFREQ.unpack(reply)[1]
        return max(0, min(mtu, limit or mtu) - _HEADER_BYTES)

    def poll(self) -> None:
        """Act on a change of the prober's schedule, unless the sockets are closed."""
        if self._sockets:
            self._poll()

    def set_listings(self, path: str, listings: Mapping[str, Listing]) -> None:
        """Call `Prober.set_listings`, and act on any change at once."""
        self._prober.set_listings(path, listings, self._now())
        if self._prober.peer_changed and self._sockets:
            self._drain_all()
            self._poll()

    def probe_soon(self, peer: str, path: str) -> None:
        """Probe a link ahead of its schedule."""
        self._prober.probe_soon(peer, path, self._now())
        self._drain_all()
        self._poll()

    def on_doubt(self, peer: str, path: str, needs_answer: bool) -> None:
        """Probe a link over which traffic gets no answer; see `Prober.on_doubt`."""
        if not self._sockets:
            # The rules of an agent that was killed can report a doubt while its successor is still starting.
            return
        self._prober.on_doubt(peer, path, self._now(), needs_answer=needs_answer)
        self._drain_all()
        self._poll()

    def on_first_packet(self, peer: str, path: str) -> None:
        """Wake a sleeping link over which traffic begins; see `Prober.on_first_packet`."""
        self._prober.on_first_packet(peer, path, self._now())
        if self._prober.stale and self._sockets:
            self._drain_all()
            self._poll()

    def enclose(self, peer: str, path: str, message: bytes) -> None:
        for datagram in self._prober.enclose(peer, path, message):
            self._transmit(datagram)

    def ping_ipv6(self, peer: str, path: str) -> None:
        """Send the peer an empty message over IPv6, routed like normal traffic. No measurement is affected."""
        for datagram in self._prober.enclose(peer, path, b""):
            self._transmit_unpinned(ProbeDatagram(peer, path, datagram.data, pinned=False, family=6))

    def announce_route(self, peer: str, path: str) -> None:
        """Show the peer which path this node's traffic takes, with a message that is routed like that traffic."""
        for datagram in self._prober.enclose(peer, path, ROUTE_NOTICE):
            self._transmit_unpinned(datagram)

    def send(self, datagrams: Sequence[ProbeDatagram]) -> None:
        """Send probes that do not monitor a link, so that a refusal changes no link's state."""
        for datagram in datagrams:
            if datagram.pinned:
                self._transmit(datagram)
            else:
                self._transmit_unpinned(datagram)

    def _on_readable(self, version: int, sock: socket.socket) -> None:
        if self._now() < self._due:
            self._drain(version, sock)
            if not self._prober.stale:
                # The usual case: all datagrams were probes from peers. They have been answered, and no timer needs
                # updating.
                return
        else:
            self._drain_all()
        self._poll()

    def _on_timer(self) -> None:
        self._timer = None
        self._on_wake(self._now())
        if self._prober.awaits_echoes or self._backlog:
            self._drain_all()
        self._poll()

    def _drain_all(self) -> None:
        """Read the queued datagrams. Call this before checking timeouts, so that a late read never counts as loss."""
        for version, sock in self._sockets.items():
            self._drain(version, sock)

    def _poll(self) -> None:
        prober, now = self._prober, self._now()
        if self._backlog and now < min(self._backlog.values()):
            self._set_timer(now)
            return
        self._backlog.clear()
        datagrams = prober.poll(now)
        if datagrams or prober.has_results:
            self._send(datagrams)
            self._on_results(self._now())
            due = prober.deadline
        else:
            due = prober.due
        self._set_timer(due)

    def _set_timer(self, due: float) -> None:
        if self._timer is not None:
            if due == self._due:
                return
            self._timer.cancel()
        if self._sockets:
            self._due = due
            self._timer = self._loop.call_at(due, self._on_timer)

    def _drain(self, version: int, sock: socket.socket) -> None:
        until = self._now() + _READ_FOR_S
        self._backlog.setdefault(version, until + _BACKLOG_WAIT_S)
        while self._now() < until:
            try:
                data, ancillary, _flags, source = sock.recvmsg(MAX_WIDE + 1, _ANCILLARY)
            except BlockingIOError:
                self._backlog.pop(version, None)
                return
            except OSError:
                # This is an ICMP error for an earlier send. The probe's timeout will register the loss.
                continue
            if data[:1] == b"{" and self.on_redirect(data):
                continue
            index, hold = _parse_ancillary(version, ancillary)
            path = self._path_of.get(index)
            if path is None:
                for reply in self._prober.on_foreign_datagram(data, self._peer_of.get(source[0])):
                    self._transmit(reply)
                continue
            now = self._now()
            peer = self._peer_of.get(source[0])
            for reply in self._prober.on_datagram(data, peer, path, now - hold, now, hold):
                self._transmit(reply)
                if (message := enclosed(data)) == ROUTE_NOTICE:
                    self.on_peer_route(reply.peer, path)
                elif message and self.on_enclosed is not None:
                    self.on_enclosed(reply.peer, path, message)

    def _send(self, datagrams: Sequence[ProbeDatagram]) -> None:
        for datagram in datagrams:
            if not datagram.pinned:
                self._transmit_unpinned(datagram)
            elif (refused := self._transmit(datagram)) is not None:
                reason, unconfigured = refused
                for alarm in self._prober.on_send_refused(
                    datagram.peer, datagram.path, reason, self._now(), unconfigured=unconfigured
                ):
                    self._transmit(alarm)

    def _transmit(self, datagram: ProbeDatagram) -> tuple[str, bool] | None:
        """Send one datagram through its path's interface.

        If the kernel refuses to send, return `(reason, unconfigured)`. `unconfigured` is True if WireGuard only lacks
        the peer's key or endpoint. Otherwise return None.
        """
        params = self._send_params.get((datagram.peer, datagram.path)) or self._build_send_params(
            datagram.peer, datagram.path
        )
        if isinstance(params, str):
            return params, False
        sock, destination, control = params
        try:
            sock.sendmsg((datagram.data,), (control,), 0, destination)
        except OSError as error:
            if error.errno in (errno.EAGAIN, errno.ENOBUFS, errno.ECONNREFUSED, errno.EMSGSIZE):
                # The queue is full, an earlier probe caused an ICMP error, or a full-size probe exceeds the path MTU.
                # This probe is lost, and its timeout will register that.
                return None
            unconfigured = error.errno in (errno.ENOKEY, errno.EDESTADDRREQ)
            if not unconfigured:
                self._index_of.pop(datagram.path, None)
                self._send_params.clear()
            return _describe_refusal(error, self._interface_of[datagram.path], datagram.peer), unconfigured
        return None

    def _transmit_unpinned(self, datagram: ProbeDatagram) -> None:
        """Send one datagram like normal traffic: from our service address, over the route that the kernel chooses."""
        target = self._targets.get(datagram.peer)
        if target is None:
            self._prober.on_unroutable(
                datagram.peer, f"{datagram.peer} has no service address in this node's address families"
            )
            return
        sock, destination, _source = target
        if datagram.family in self._sockets:
            peer_addresses = (
                candidate for peer in self._config.peers if peer.name == datagram.peer for candidate in peer.addresses
            )
            if address := next(
                (candidate for candidate in peer_addresses if candidate.version == datagram.family), None
            ):
                sock, destination = self._sockets[datagram.family], (str(address), destination[1])
        try:
            sock.sendto(datagram.data, destination)
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.ENOBUFS, errno.ECONNREFUSED):
                text = os.strerror(error.errno or 0)
                self._prober.on_unroutable(datagram.peer, f"the kernel cannot send to {datagram.peer}: {text}")

    def _build_send_params(
        self, peer: str, path: str
    ) -> tuple[socket.socket, tuple[str, int], tuple[int, int, bytes]] | str:
        """Return the socket, destination and control message for sending to `peer` over `path`, or an error message."""
        target = self._targets.get(peer)
        if target is None:
            return f"{peer} has no service address in this node's address families"
        if path not in self._index_of:
            self.interfaces_changed()
        index = self._index_of.get(path)
        if index is None:
            return f"interface {self._interface_of[path]} is gone"
        sock, destination, source = target
        if sock.family == socket.AF_INET:
            control = (socket.IPPROTO_IP, _IP_PKTINFO, _PKTINFO4.pack(index, source, b"\0\0\0\0"))
        else:
            try:
                sock = self._bound_sockets.get(path) or _open_bound_socket(sock, self._interface_of[path], destination)
            except OSError as error:
                return _describe_refusal(error, self._interface_of[path], peer)
            self._bound_sockets[path] = sock
            control = (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, _PKTINFO6.pack(source, index))
        params = self._send_params[peer, path] = sock, destination, control
        return params


def _describe_refusal(error: OSError, interface: str, peer: str) -> str:
    template = _REFUSALS.get(error.errno or 0)
    return (
        template.format(interface=interface, peer=peer) if template else f"{interface}: {os.strerror(error.errno or 0)}"
    )


def _open_socket(address: Address, port: int) -> socket.socket:
    """Open a non-blocking socket on `address` that reports each datagram's interface and receive time."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        _enable_timestamps(sock)
        if family == socket.AF_INET:
            sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        sock.bind((str(address), port))
    except OSError as error:
        sock.close()
        remedy = {
            errno.EADDRNOTAVAIL: f"add it: sudo ip addr add {address}/{address.max_prefixlen} dev lo",
            errno.EADDRINUSE: (
                "another vagus-agent is running here, or another program uses the port: see sudo ss -ulpn"
            ),
        }.get(error.errno or 0, os.strerror(error.errno or 0))
        raise OSError(error.errno, f"cannot probe from service address {address} port {port}: {remedy}") from None
    return sock


def _enable_timestamps(sock: socket.socket) -> None:
    try:
        sock.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
    except OSError as error:
        log.warning(
            "this kernel has no receive timestamps (SO_TIMESTAMPNS: %s): probes work, but round trips include the "
            "agent's own delays",
            error.strerror,
        )


def _open_bound_socket(main: socket.socket, interface: str, peer: tuple[str, int]) -> socket.socket:
    """Open an IPv6 socket that sends from the address of `main`, but only through `interface`. Raises OSError.

    IPV6_PKTINFO is not enough to force the interface. If a source address is set, the kernel still prefers a route with
    a lower metric through another interface (see ip6_route_output). The socket must therefore be bound to the
    interface.

    The socket shares the probe port. If the access rules do not open that port, Tailscale admits the peer's packets
    only as replies to packets from there. Connecting the socket to an unused port of any `peer` keeps it from taking
    the packets that are meant for `main`.
    """
    sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
        for sharing in (main, sock):
            sharing.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(main.getsockname())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        sock.connect((peer[0], _DISCARD_PORT))
        # `connect` caches the route, and the kernel would keep using it after a better one appears in another table.
        # Setting this option clears the cache, and sending to an explicit address never fills it again.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 0)
    except OSError:
        sock.close()
        raise
    finally:
        # Otherwise any local program could bind the port too, and take the probes.
        main.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    return sock


def _parse_ancillary(version: int, ancillary: Sequence[tuple[int, int, bytes]]) -> tuple[int, float]:
    """Return a datagram's interface index and the seconds since the kernel received it. Unknown values are 0."""
    index, hold = 0, 0.0
    for level, kind, data in ancillary:
        if level == socket.SOL_SOCKET and kind == _SO_TIMESTAMPNS and (timespec := _TIMESPECS.get(len(data))):
            seconds, nanoseconds = timespec.unpack(data)
            age = time.clock_gettime(time.CLOCK_REALTIME) - seconds - nanoseconds / 1e9
            hold = age if 0 <= age <= _MAX_HOLD_S else 0.0
        elif version == 4 and level == socket.IPPROTO_IP and kind == _IP_PKTINFO:
            index = _PKTINFO4.unpack_from(data)[0]
        elif version == 6 and level == socket.IPPROTO_IPV6 and kind == socket.IPV6_PKTINFO:
            index = _PKTINFO6.unpack_from(data)[1]
    return index, hold
