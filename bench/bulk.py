"""Runs a bulk TCP transfer between lab hosts. Standard library only.

send ADDRESS PORT               send zeros to each client until it disconnects
receive ADDRESS PORT SECONDS    read for that long, and print the bytes per second
"""

from __future__ import annotations

import contextlib
import socket
import sys
import time

_CHUNK = bytes(1 << 16)
_TIMEOUT_S = 60.0


def send(address: str, port: int) -> None:
    with socket.create_server((address, port)) as server:
        # Cubic is the default on Debian and Raspberry Pi OS. Unlike BBR, it fills the uplink's queue.
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")
        while True:
            client, _ = server.accept()
            with client, contextlib.suppress(OSError):
                client.settimeout(_TIMEOUT_S)
                while True:
                    client.sendall(_CHUNK)


def receive(address: str, port: int, seconds: float) -> None:
    with socket.create_connection((address, port), _TIMEOUT_S) as sock:
        buffer, received, started_at = bytearray(1 << 20), 0, time.monotonic()
        while (elapsed_s := time.monotonic() - started_at) < seconds:
            if not (size := sock.recv_into(buffer)):
                raise SystemExit("the sender closed the connection")
            received += size
    print(received / elapsed_s)


if __name__ == "__main__":
    if sys.argv[1] == "send":
        send(sys.argv[2], int(sys.argv[3]))
    else:
        receive(sys.argv[2], int(sys.argv[3]), float(sys.argv[4]))
