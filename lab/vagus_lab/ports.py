"""Allocates and checks TCP ports on loopback for tests."""

from __future__ import annotations

import atexit
import contextlib
import itertools
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

_MIN_PORT = 10_000
_EPHEMERAL = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
_PORTS = range(_MIN_PORT, max(_EPHEMERAL, 2 * _MIN_PORT))
_BLOCK = 50


def _reserve_ports() -> Iterator[int]:
    """Yield ports from blocks that this process has reserved.

    A block is reserved by binding an abstract Unix socket, whose name stays taken until the process exits.
    """
    blocks = _PORTS[::_BLOCK][:-1]
    first = os.getpid() % len(blocks)
    for block in itertools.chain(blocks[first:], blocks[:first]):
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0vagus-test-ports-{block}")
        except OSError:
            claim.close()
            continue
        atexit.register(claim.close)
        yield from range(block, block + _BLOCK)


_reserved_ports = _reserve_ports()
_lock = threading.Lock()


def free_port() -> int:
    """Return a port that stays free until the test uses it.

    A port chosen by the kernel is not safe: it could become any connection's source port, or go to a test in another
    process.
    """
    with _lock:
        for port in _reserved_ports:
            with socket.socket() as sock, contextlib.suppress(OSError):
                sock.bind(("127.0.0.1", port))
                return port
    raise AssertionError(f"no free port in {_PORTS}")


def is_listening(port: int) -> bool:
    """Return whether a server accepts connections on this loopback port."""
    try:
        socket.create_connection(("127.0.0.1", port), timeout=5).close()
    except ConnectionRefusedError:
        return False
    return True
