"""Idle TCP clients on loopback that connect, optionally send a few bytes, and then wait."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from vagus_lab.polling import DEFAULT_TIMEOUT_S

_ESTABLISHED = 1


@contextmanager
def idle_clients(
    port: int, count: int, sent: bytes = b"", *, source: str = "127.0.0.1", tls: bool = False
) -> Iterator[list[socket.socket]]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with ExitStack() as stack:
        clients = []
        for _ in range(count):
            client = socket.create_connection(("127.0.0.1", port), DEFAULT_TIMEOUT_S, (source, 0))
            clients.append(stack.enter_context(context.wrap_socket(client) if tls else client))
            clients[-1].sendall(sent)
        yield clients


def is_closed(client: socket.socket) -> bool:
    """Return whether the server has closed the connection."""
    return client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] != _ESTABLISHED
