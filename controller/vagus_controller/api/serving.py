"""Runs uvicorn web servers inside the daemon's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable, Iterator
from typing import Any, Final

import uvicorn

from vagus_controller.api.connections import ConnectionAcceptor, track_requests

_BACKLOG: Final = 2048
_SHUTDOWN_TIMEOUT_S: Final = 2


class _EmbeddedServer(uvicorn.Server):
    """A uvicorn server that leaves signals to the daemon, and lets `ConnectionAcceptor` accept its clients."""

    def __init__(self, config: uvicorn.Config, listener: socket.socket, limit: int) -> None:
        super().__init__(config)
        self._listener = listener
        self._connections = ConnectionAcceptor(self, limit)

    async def main_loop(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            accepting = tasks.create_task(self._connections.accept(self._listener))
            await super().main_loop()
            accepting.cancel()
        self._listener.close()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


def listen(purpose: str, section: str, host: str, port: int) -> socket.socket:
    """Open a listening socket. Raises `OSError` with a message that suggests a fix.

    `section` names the configuration section that holds the host and port.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=_BACKLOG)
    except OSError as error:
        remedy = {
            errno.EADDRINUSE: f"the port is already in use; stop the other program, or set {section}.port",
            errno.EADDRNOTAVAIL: f"this machine has no such address; set {section}.host",
            errno.EACCES: f"permission denied; set {section}.port above 1023",
        }.get(error.errno or 0, f"{error.strerror or error}; set {section}.host and {section}.port")
        raise OSError(error.errno, f"cannot serve {purpose} on {host}:{port}: {remedy}") from None


async def serve_until_cancelled(
    application: Any,
    listener: socket.socket,
    *,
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
        listener,
        max_connections,
    )
    serve_task = asyncio.ensure_future(server.serve(sockets=[]))
    try:
        await asyncio.shield(serve_task)
    except asyncio.CancelledError:
        before_shutdown()
        server.should_exit = True
        await asyncio.wait([serve_task], timeout=2 * _SHUTDOWN_TIMEOUT_S)
        raise
    finally:
        serve_task.cancel()
        listener.close()
