"""Accepts a web server's connections, and stops idle and slow clients from using up all connection slots.

A full server never refuses a new connection. Instead, the server drops an existing connection, normally one that is not
authenticated. The server picks the client address with the most such connections, and drops the connection that has
waited longest.

A connection counts towards the limit as soon as it is accepted. The limit therefore also covers unfinished TLS
handshakes, which uvicorn's own listener does not see.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from email.utils import formatdate
from ipaddress import IPv4Network, IPv6Network, ip_address
from ssl import SSLContext
from time import monotonic
from typing import Any, Final, NamedTuple

from uvicorn.protocols.http.h11_impl import H11Protocol

# An unauthenticated client has this many seconds to finish the TLS handshake and send the request headers. The client
# then has the same time again to send the body and read the response.
REQUEST_TIMEOUT_S: Final = 20.0
# A client that accepts no data for this many milliseconds is disconnected, even if it is authenticated.
_STALL_TIMEOUT_MS: Final = 120_000
# Requests can be large, because browsers also send the cookies of other web servers on this host. To bound memory, only
# a few requests above this size may be open at once.
_LARGE_REQUEST_BYTES: Final = 64 * 1024
MAX_LARGE_REQUESTS: Final = 32
# Sending a response pauses while this many bytes are buffered for a slow client. asyncio's default for TLS is 512 KiB,
# which would use much more memory per client.
_WRITE_BUFFER_BYTES: Final = 64 * 1024
_ACCEPT_RETRY_S: Final = 0.1
_STATE_KEY: Final = "vagus_connection"


class Listener(NamedTuple):
    """A listening socket. If `clients` is not empty, connections from outside these networks are closed at once."""

    socket: socket.socket
    clients: Sequence[IPv4Network | IPv6Network] = ()

    def admits(self, host: str) -> bool:
        return not self.clients or any(ip_address(host) in network for network in self.clients)


class HttpConnection:
    def __init__(self, client: socket.socket, host: str) -> None:
        self.socket = client
        # Group IPv6 clients by their /64 prefix, because one customer usually owns a whole /64.
        self.source = socket.inet_pton(client.family, host.partition("%")[0])[:8]
        self.authenticated = False
        self.large = False
        self.transport: asyncio.Transport | None = None
        self.start_request()

    def start_request(self) -> None:
        self.request_started_at = monotonic()
        self.received_bytes = 0


def mark_authenticated(scope: Any) -> None:
    """Mark the request's connection as authenticated.

    An authenticated connection has no time limit, so streams and downloads can run for a long time. A full server
    normally drops unauthenticated connections first.
    """
    if connection := connection_of(scope):
        connection.authenticated = True


def connection_of(scope: Any) -> HttpConnection | None:
    connection: HttpConnection | None = scope.get("state", {}).get(_STATE_KEY)
    return connection


def track_requests(application: Any) -> Any:
    """Wrap an ASGI application so that a connection's time and size limits start afresh with each request."""

    async def tracked(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            scope["state"][_STATE_KEY].start_request()
        await application(scope, receive, send)

    return tracked


class _CountingProtocol(H11Protocol):
    on_data: Callable[[int], None]

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        transport.set_write_buffer_limits(_WRITE_BUFFER_BYTES)
        self.app_state[_STATE_KEY].transport = transport
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        self.on_data(len(data))
        self.server_state.default_headers = [(b"date", formatdate(usegmt=True).encode()), *self.config.encoded_headers]
        super().data_received(data)


class ConnectionAcceptor:
    """Accepts connections for a uvicorn server that has no listening socket. At most `limit` are open at once."""

    def __init__(self, server: Any, limit: int) -> None:
        self._server = server
        self._limit = limit
        self._open: list[HttpConnection] = []
        self._has_clients = asyncio.Event()

    async def accept(self, listener: Listener) -> None:
        """Accept connections from `listener` until cancelled."""
        loop = asyncio.get_running_loop()
        listener.socket.setblocking(False)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._drop_expired())
            while True:
                try:
                    client, address = await loop.sock_accept(listener.socket)
                except OSError:
                    # The process is out of file descriptors, or the client has already disconnected.
                    await asyncio.sleep(_ACCEPT_RETRY_S)
                    continue
                if listener.admits(address[0]):
                    self._make_room(self._open_connections(), self._limit)
                    connection = HttpConnection(client, address[0])
                    self._open.append(connection)
                    self._has_clients.set()
                    tasks.create_task(self._attach(connection, self._server.config.ssl))
                else:
                    client.close()
                # Yield to the event loop, because `sock_accept` returns without yielding while clients are queued.
                await asyncio.sleep(0)

    async def _attach(self, connection: HttpConnection, tls: SSLContext | None) -> None:
        server, client = self._server, connection.socket
        protocol = _CountingProtocol(
            server.config, server.server_state, {**server.lifespan.state, _STATE_KEY: connection}
        )
        protocol.on_data = lambda size: self._on_data(connection, size)
        # No cleanup is needed on an error, because asyncio closes the socket after a failed TLS handshake.
        with suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _STALL_TIMEOUT_MS)
            # Without this, a response's body waits 40 ms for the client to acknowledge its headers.
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, client, ssl=tls)

    def _on_data(self, connection: HttpConnection, size: int) -> None:
        connection.received_bytes += size
        if connection.received_bytes > _LARGE_REQUEST_BYTES and not connection.large:
            self._make_room([other for other in self._open_connections() if other.large], MAX_LARGE_REQUESTS)
            connection.large = True

    async def _drop_expired(self) -> None:
        while True:
            if not self._open:
                self._has_clients.clear()
                await self._has_clients.wait()
            await asyncio.sleep(REQUEST_TIMEOUT_S / 10)
            for connection in self._open_connections():
                if not connection.authenticated and monotonic() - connection.request_started_at > REQUEST_TIMEOUT_S:
                    self._drop(connection)

    def _open_connections(self) -> list[HttpConnection]:
        self._open = [connection for connection in self._open if connection.socket.fileno() >= 0]
        return [*self._open]

    def _make_room(self, connections: list[HttpConnection], limit: int) -> None:
        if len(connections) < limit:
            return
        # If authenticated connections fill more than half of the slots, drop an authenticated connection. Every new
        # client is unauthenticated at first, so some slots must stay available for such clients.
        crowded = sum(connection.authenticated for connection in connections) > limit // 2
        candidates = [connection for connection in connections if connection.authenticated == crowded]
        count_by_source = Counter(connection.source for connection in candidates)
        self._drop(
            min(candidates, key=lambda connection: (-count_by_source[connection.source], connection.request_started_at))
        )

    def _drop(self, connection: HttpConnection) -> None:
        """Disconnect a client. Only shut the socket down here: asyncio then reads EOF and closes the socket itself."""
        self._open.remove(connection)
        with suppress(OSError):
            connection.socket.shutdown(socket.SHUT_RDWR)
