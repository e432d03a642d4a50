"""Runs uvicorn web servers inside the daemon's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable, Iterator
from typing import Any, Final

import uvicorn

from vagus_controller.api.connections import Connections, tracking

_BACKLOG: Final = 2048
_STOP_S: Final = 2


class _Server(uvicorn.Server):
    """A uvicorn server that leaves signals to the daemon, and lets `Connections` accept its clients."""

    def __init__(self, config: uvicorn.Config, listener: socket.socket, limit: int) -> None:
        super().__init__(config)
        self._listener = listener
        self._connections = Connections(self, limit)

    async def main_loop(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            accepting = tasks.create_task(self._connections.accept(self._listener))
            await super().main_loop()
            accepting.cancel()
        self._listener.close()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


def listen(what: str, settings: str, host: str, port: int) -> socket.socket:
    """Open a listening socket. Raises `OSError` with a message that suggests a fix.

    `settings` names the configuration section that holds the host and port.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=_BACKLOG)
    except OSError as error:
        remedy = {
            errno.EADDRINUSE: f"the port is already in use; stop the other program, or set {settings}.port",
            errno.EADDRNOTAVAIL: f"this machine has no such address; set {settings}.host",
            errno.EACCES: f"permission denied; set {settings}.port above 1023",
        }.get(error.errno or 0, f"{error.strerror or error}; set {settings}.host and {settings}.port")
        raise OSError(error.errno, f"cannot serve {what} on {host}:{port}: {remedy}") from None


async def serve_until_cancelled(
    application: Any, listener: socket.socket, *, connections: int, before_end: Callable[[], None], **more: Any
) -> None:
    """Serve `application` until cancelled, then close open connections within a few seconds.

    `connections` is the maximum number of simultaneous connections. `more` is passed to `uvicorn.Config`.
    """
    server = _Server(
        uvicorn.Config(
            tracking(application),
            log_config=None,
            log_level="warning",
            access_log=False,
            ws="none",
            server_header=False,
            timeout_graceful_shutdown=_STOP_S,
            **more,
        ),
        listener,
        connections,
    )
    serving = asyncio.ensure_future(server.serve(sockets=[]))
    try:
        await asyncio.shield(serving)
    except asyncio.CancelledError:
        before_end()
        server.should_exit = True
        await asyncio.wait([serving], timeout=2 * _STOP_S)
        raise
    finally:
        serving.cancel()
        listener.close()
