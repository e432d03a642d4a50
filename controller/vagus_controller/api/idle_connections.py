"""Holds the connections on which idle nodes wait for an upgrade order.

Only the bare socket is kept. With its TLS session, each connection would take about 300 kB of the controller's memory.
"""

from __future__ import annotations

import asyncio
import fcntl
import resource
import socket
from time import monotonic
from typing import Final

from vagus_controller.upgrade.orders import STATE_TTL_S, Upgrades
from vagus_protocol.upgrades import WAIT_S
from vagus_runtime.keepalive import keep_alive

# The MQTT client uses select(), which takes only descriptors below 1024, so these sockets leave those free.
_FIRST_DESCRIPTOR, _DESCRIPTOR_LIMIT = 1024, 4096
_KEEPALIVE_S: Final = 45


class IdleConnections:
    """Each node has at most one connection. The node counts as present while that connection is open."""

    def __init__(self, upgrades: Upgrades) -> None:
        self._upgrades = upgrades
        self._open: dict[str, tuple[socket.socket, asyncio.TimerHandle]] = {}

    def hold(self, node: str, connection: socket.socket) -> bool:
        """Keep the connection open, even after the web server has closed its socket. Return False on failure."""
        self._close(node)
        try:
            _raise_descriptor_limit()
            keep_alive(connection, _KEEPALIVE_S, int(STATE_TTL_S))
            held = socket.socket(fileno=fcntl.fcntl(connection, fcntl.F_DUPFD_CLOEXEC, _FIRST_DESCRIPTOR))
        except (OSError, ValueError):
            return False
        loop = asyncio.get_running_loop()
        loop.add_reader(held, self._close, node)
        # The kernel answers keepalives even if the node's service hangs.
        self._open[node] = held, loop.call_later(WAIT_S + STATE_TTL_S, self._close, node)
        self._upgrades.on_idle(node, lambda: loop.call_soon_threadsafe(self._close, node))
        return True

    def close_all(self) -> None:
        for node in list(self._open):
            self._close(node)

    def _close(self, node: str) -> None:
        if node not in self._open:
            return
        held, timer = self._open.pop(node)
        timer.cancel()
        asyncio.get_running_loop().remove_reader(held)
        with held:
            is_broken = held.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0
        self._upgrades.on_idle_ended(node, monotonic(), is_broken=is_broken)


def _raise_descriptor_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < min(_DESCRIPTOR_LIMIT, hard):
        resource.prlimit(0, resource.RLIMIT_NOFILE, (min(_DESCRIPTOR_LIMIT, hard), hard))
