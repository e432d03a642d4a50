"""Reads the socket tables in /proc/net. This is the fallback for kernels that lack a protocol's sock_diag module.

The tables omit two facts about a listening socket. Its queue limit is missing, so the socket never appears overloaded.
Its IPV6_V6ONLY option is missing, so a socket on `::` always appears to accept IPv4 too.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from typing import Final

_PROTOCOLS: Final[dict[int, str]] = {socket.IPPROTO_TCP: "tcp", socket.IPPROTO_UDP: "udp"}
# The layout of struct inet_diag_msg. It starts with the family, state, timer, retransmit count, both ports and both
# addresses. The next 24 bytes (interface, cookie, expiry and queues) are left zero. The user ID and the inode come
# last.
_MESSAGE: Final = struct.Struct("=BBBB2s2s16s16s24xII")


def local_endpoints(protocol: int, process: str) -> Iterator[tuple[bytes, int]]:
    """Yield the packed address and the port of each socket in the network of `process`, a folder of /proc."""
    for family, _, _, _, port, _, address, *_ in map(_MESSAGE.unpack, sockets(protocol, -1, process)):
        yield address[:4] if family == socket.AF_INET else address, int.from_bytes(port)


def sockets(protocol: int, states: int, process: str = "/proc/thread-self") -> Iterator[bytes]:
    """Yield an inet_diag_msg for each socket that is in one of `states`, a bit mask. Raises OSError."""
    table = f"{process}/net/{_PROTOCOLS[protocol]}"
    yield from _read_table(table, socket.AF_INET, states)
    try:
        yield from _read_table(f"{table}6", socket.AF_INET6, states)
    except FileNotFoundError:
        return  # The kernel has no IPv6.


def _read_table(path: str, family: int, states: int) -> Iterator[bytes]:
    with open(path, encoding="ascii") as table:
        table.readline()
        for line in table:
            _, local, remote, state, _, timer, retransmits, user, _, inode, *_ = line.split()
            if states >> int(state, 16) & 1:
                (address, port), (remote_address, remote_port) = _endpoint(local), _endpoint(remote)
                status = int(state, 16), int(timer.partition(":")[0], 16), min(int(retransmits, 16), 255)
                owner = int(user), int(inode) & 0xFFFFFFFF
                yield _MESSAGE.pack(family, *status, port, remote_port, address, remote_address, *owner)


def _endpoint(text: str) -> tuple[bytes, bytes]:
    """Return the address and port in network byte order. The kernel prints an address as native 32-bit words."""
    address, _, port = text.partition(":")
    chunks = [int(address[start : start + 8], 16) for start in range(0, len(address), 8)]
    return struct.pack(f"={len(chunks)}I", *chunks), bytes.fromhex(port)
