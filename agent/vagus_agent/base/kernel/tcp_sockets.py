"""Lists this host's TCP sockets."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from vagus_agent.base.kernel.connections import sockets

# States from linux/tcp_states.h. TIME_WAIT keeps a short connection visible for a minute.
ESTABLISHED, SYN_SENT, TIME_WAIT, CLOSE_WAIT, LISTEN = 1, 2, 6, 8, 10
# struct inet_diag_msg (linux/inet_diag.h): family, state, ports, addresses, and a listener's queue length and limit.
# Netlink attributes follow it.
_MESSAGE: Final = struct.Struct("=BB2x2s2s16s16s16xII8x")
_V6ONLY: Final = struct.pack("=HHB", 5, 11, 1)


class TcpSocket(NamedTuple):
    state: int
    address: str
    port: int
    remote: str
    remote_port: int
    overloaded: bool
    v6only: bool


def listeners(address: str, port: int) -> list[TcpSocket]:
    """Return the listening sockets that would accept a connection to this address. Blocks and raises OSError."""
    is_ipv6 = ":" in address
    return [
        sock
        for sock in in_states(LISTEN)
        if sock.port == port
        and (sock.address in (address, "::" if is_ipv6 else "0.0.0.0") or (sock.address == "::" and not sock.v6only))
    ]


def in_states(*states: int) -> Iterator[TcpSocket]:
    for message in sockets(socket.IPPROTO_TCP, sum(1 << state for state in states)):
        family, state, port, remote_port, address, remote, queued, limit = _MESSAGE.unpack_from(message)
        ends = (
            _format_address(family, address),
            int.from_bytes(port),
            _format_address(family, remote),
            int.from_bytes(remote_port),
        )
        yield TcpSocket(state, *ends, queued > limit, _V6ONLY in message[_MESSAGE.size :])


def _format_address(family: int, address: bytes) -> str:
    return socket.inet_ntop(family, address[:4] if family == socket.AF_INET else address).removeprefix("::ffff:")
