"""Lets the kernel watch an idle TCP connection."""

from __future__ import annotations

import socket
from typing import Final

_RETRY_S: Final = 5


def keep_alive(connection: socket.socket, every_s: int, timeout_s: int) -> None:
    """Probe the other end after `every_s` seconds of silence, and end the connection after `timeout_s`."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, every_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _RETRY_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_s * 1000)
