"""TCP ports on loopback."""

from __future__ import annotations

import atexit
import contextlib
import itertools
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

_LOWEST = 10_000
_EPHEMERAL = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
_PORTS = range(_LOWEST, max(_EPHEMERAL, 2 * _LOWEST))
_BLOCK = 50


def _unclaimed() -> Iterator[int]:
    """Ports in blocks that belong to this process: an abstract socket's name is taken until its owner ends."""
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


_ours = _unclaimed()
_lock = threading.Lock()


def free_port() -> int:
    """A port that stays free until the test uses it. One that the kernel picks would not: it may become the source
    port of any connection, or go to a test in another process."""
    with _lock:
        for port in _ours:
            with socket.socket() as sock, contextlib.suppress(OSError):
                sock.bind(("127.0.0.1", port))
                return port
    raise AssertionError(f"no free port in {_PORTS}")


def answers(port: int) -> bool:
    """Whether somebody listens there."""
    try:
        socket.create_connection(("127.0.0.1", port), timeout=5).close()
    except ConnectionRefusedError:
        return False
    return True
