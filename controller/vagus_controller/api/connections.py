"""Accepts the connections of a web server, so that idle and slow clients cannot use up its port.

A full server never refuses a new connection: it drops the longest-waiting anonymous one of the address that has most.
Connections count from `accept`, so unfinished TLS handshakes count too; uvicorn's own listener does not see those.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from ssl import SSLContext
from time import monotonic
from typing import Any, Final

from uvicorn.protocols.http.h11_impl import H11Protocol

# An anonymous client has so long for the handshake and its request's headers, and again for body and response.
REQUEST_S: Final = 20.0
# Any client that takes no data for so long is gone.
_STALLED_MS: Final = 120_000
# Requests may be large because of other programs' cookies. Few at a time, which bounds the memory.
_LARGE_BYTES: Final = 64 * 1024
MAX_LARGE: Final = 32
# A response pauses while this much waits for a slow client. With TLS, asyncio's own limit is eight times as high.
_UNSENT_BYTES: Final = 64 * 1024
_ACCEPT_RETRY_S: Final = 0.1
_KEY: Final = "vagus_connection"


class Connection:
    def __init__(self, client: socket.socket, host: str) -> None:
        self.socket = client
        # One subscriber has a whole /64 of IPv6.
        self.source = socket.inet_pton(client.family, host.partition("%")[0])[:8]
        self.authenticated = False
        self.large = False
        self.next_request()

    def next_request(self) -> None:
        self.since = monotonic()
        self.received = 0


def authenticated(scope: Any) -> None:
    """The client has shown a valid secret: its streams and downloads may last, and anonymous clients go first."""
    if connection := scope.get("state", {}).get(_KEY):
        connection.authenticated = True


def tracking(application: Any) -> Any:
    """Wraps the ASGI application that `Connections` serve."""

    async def tracked(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            scope["state"][_KEY].next_request()
        await application(scope, receive, send)

    return tracked


class _Protocol(H11Protocol):
    on_data: Callable[[int], None]

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        transport.set_write_buffer_limits(_UNSENT_BYTES)
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        self.on_data(len(data))
        super().data_received(data)


class Connections:
    """At most `limit` connections for a uvicorn server that has started without sockets."""

    def __init__(self, server: Any, limit: int) -> None:
        self._server = server
        self._limit = limit
        self._open: list[Connection] = []

    async def accept(self, listener: socket.socket) -> None:
        """Until it is cancelled."""
        loop = asyncio.get_running_loop()
        listener.setblocking(False)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._expire())
            while True:
                try:
                    client, address = await loop.sock_accept(listener)
                except OSError:
                    # Out of file descriptors, or the client has left already.
                    await asyncio.sleep(_ACCEPT_RETRY_S)
                    continue
                self._make_room(self._alive(), self._limit)
                connection = Connection(client, address[0])
                self._open.append(connection)
                tasks.create_task(self._attach(connection, self._server.config.ssl))
                # sock_accept does not yield while clients queue up.
                await asyncio.sleep(0)

    async def _attach(self, connection: Connection, tls: SSLContext | None) -> None:
        server, client = self._server, connection.socket
        protocol = _Protocol(server.config, server.server_state, {**server.lifespan.state, _KEY: connection})
        protocol.on_data = lambda size: self._received(connection, size)
        # asyncio closes the socket after a failed handshake.
        with suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _STALLED_MS)
            await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, client, ssl=tls)

    def _received(self, connection: Connection, size: int) -> None:
        connection.received += size
        if connection.received > _LARGE_BYTES and not connection.large:
            self._make_room([each for each in self._alive() if each.large], MAX_LARGE)
            connection.large = True

    async def _expire(self) -> None:
        while True:
            await asyncio.sleep(REQUEST_S / 10)
            for connection in self._alive():
                if not connection.authenticated and monotonic() - connection.since > REQUEST_S:
                    self._drop(connection)

    def _alive(self) -> list[Connection]:
        self._open = [each for each in self._open if each.socket.fileno() >= 0]
        return [*self._open]

    def _make_room(self, among: list[Connection], limit: int) -> None:
        if len(among) < limit:
            return
        # Authenticated clients are safe in half of the places: everybody arrives anonymous, and needs the rest.
        crowded = sum(each.authenticated for each in among) > limit // 2
        candidates = [each for each in among if each.authenticated == crowded]
        held = Counter(each.source for each in candidates)
        self._drop(min(candidates, key=lambda each: (-held[each.source], each.since)))

    def _drop(self, connection: Connection) -> None:
        """The transport owns the socket, and closes it when it sees the end."""
        self._open.remove(connection)
        with suppress(OSError):
            connection.socket.shutdown(socket.SHUT_RDWR)
