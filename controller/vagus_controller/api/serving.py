"""Runs uvicorn web servers inside the daemon's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import socket
from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import Any, Final

import uvicorn

from vagus_controller.api.connections import ConnectionAcceptor, Listener, track_requests
from vagus_controller.config import PRIVATE_NETWORKS
from vagus_protocol.tailscale import TAILSCALE_RANGES

log = logging.getLogger("vagus.api")

_BACKLOG: Final = 2048
# From linux/in.h. It applies to IPv6 sockets too.
_IP_FREEBIND: Final = 15
_SHUTDOWN_TIMEOUT_S: Final = 2


class _EmbeddedServer(uvicorn.Server):
    """A uvicorn server that leaves signals to the daemon, and lets `ConnectionAcceptor` accept its clients."""

    def __init__(self, config: uvicorn.Config, listeners: Sequence[Listener], limit: int) -> None:
        super().__init__(config)
        self._listeners = listeners
        self._connections = ConnectionAcceptor(self, limit)
        self._stopping = asyncio.Event()

    def stop(self) -> None:
        self.should_exit = True
        self._stopping.set()

    async def main_loop(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            accepting = [tasks.create_task(self._connections.accept(listener)) for listener in self._listeners]
            # uvicorn's own loop wakes up ten times a second, to read `should_exit` and to update the Date header.
            await self._stopping.wait()
            for task in accepting:
                task.cancel()
        for listener in self._listeners:
            listener.socket.close()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


def listen(purpose: str, section: str, host: str, port: int) -> Listener:
    """Open a listening socket. Raises `OSError` with a message that suggests a fix.

    `section` names the configuration section that holds the host and port.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return Listener(socket.create_server((host, port), family=family, backlog=_BACKLOG))
    except OSError as error:
        remedy = {
            errno.EADDRINUSE: f"the port is already in use; stop the other program, or set {section}.port",
            errno.EADDRNOTAVAIL: f"this machine has no such address; set {section}.host",
            errno.EACCES: f"permission denied; set {section}.port above 1023",
        }.get(error.errno or 0, f"{error.strerror or error}; set {section}.host and {section}.port")
        raise OSError(error.errno, f"cannot serve {purpose} on {host}:{port}: {remedy}") from None


def listen_on_tailnet(address: str, port: int) -> list[Listener]:
    return _listen_for(TAILSCALE_RANGES, address, port, "the tailnet", "http.url")


def listen_on_lan(address: str, port: int) -> list[Listener]:
    return _listen_for(PRIVATE_NETWORKS, address, port, "the LAN", "http.lan_address")


def _listen_for(
    clients: Sequence[IPv4Network | IPv6Network], address: str, port: int, network_name: str, setting: str
) -> list[Listener]:
    """Listen on a further address, only for `clients`. Log a warning if that is not possible.

    The address need not exist yet, so the controller also starts while its network is down. Clients are checked because
    Linux accepts packets for the address on every interface, for example from a neighbour in the data centre.
    """
    server = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        server.bind((address, port))
        server.listen(_BACKLOG)
    except OSError as error:
        server.close()
        problem = f"cannot serve the page on {network_name} at {address}:{port}: {error.strerror}; check {setting}"
        log.warning("%s", problem)
        return []
    return [Listener(server, clients)]


async def serve_until_cancelled(
    application: Any,
    *listeners: Listener,
    max_connections: int,
    before_shutdown: Callable[[], None],
    **options: Any,
) -> None:
    """Serve `application` until cancelled, then close open connections within a few seconds.

    `max_connections` is the maximum number of simultaneous connections. `options` is passed to `uvicorn.Config`.
    """
    server = _EmbeddedServer(
        uvicorn.Config(
            track_requests(application),
            log_config=None,
            log_level="warning",
            access_log=False,
            ws="none",
            server_header=False,
            timeout_graceful_shutdown=_SHUTDOWN_TIMEOUT_S,
            **options,
        ),
        listeners,
        max_connections,
    )
    serve_task = asyncio.ensure_future(server.serve(sockets=[]))
    try:
        await asyncio.shield(serve_task)
    except asyncio.CancelledError:
        before_shutdown()
        server.stop()
        await asyncio.wait([serve_task], timeout=2 * _SHUTDOWN_TIMEOUT_S)
        raise
    finally:
        serve_task.cancel()
        for listener in listeners:
            listener.socket.close()
