"""Sends and receives traffic of many shapes, to compare what programs get with and without vagus.

    serve                  print the label of each datagram, and echo some of the datagrams and all TCP data
    send ADDRESS RUN       send every shape at once, and print the label of each answer

Each label starts with RUN. The sender's pauses are seeded, so every run sends the same. The servers on the `BOUND` port
are bound to tailscale0, as `BindToDevice=` does. This script uses only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import random
import socket
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

SILENT, ECHO, BOUND = 7201, 7202, 7203
_SO_RCVBUFFORCE: Final = 33
_TIMEOUT_S: Final = 30.0


class Shape(NamedTuple):
    kind: socket.SocketKind
    port: int
    bursts: int
    burst_size: int
    sizes: tuple[int, int]
    pauses_s: tuple[float, float]


SHAPES: Final = {
    "counters": Shape(socket.SOCK_DGRAM, SILENT, 16, 20, (40, 40), (0.5, 0.5)),
    "video": Shape(socket.SOCK_DGRAM, SILENT, 400, 1, (1100, 1100), (0.02, 0.02)),
    "fragments": Shape(socket.SOCK_DGRAM, SILENT, 30, 1, (1300, 4000), (0.1, 0.4)),
    "call": Shape(socket.SOCK_DGRAM, ECHO, 150, 1, (160, 160), (0.02, 0.02)),
    "queries": Shape(socket.SOCK_DGRAM, BOUND, 30, 1, (40, 80), (0.04, 0.4)),
    "typing": Shape(socket.SOCK_STREAM, BOUND, 30, 1, (32, 32), (0.04, 0.4)),
    "uploads": Shape(socket.SOCK_STREAM, ECHO, 4, 1, (50_000, 50_000), (1.0, 2.0)),
}


def serve() -> None:
    for port in (SILENT, ECHO, BOUND):
        for kind, handle in ((socket.SOCK_DGRAM, _serve_udp), (socket.SOCK_STREAM, _serve_tcp)):
            server = _open(kind)
            if port == BOUND:
                server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"tailscale0")
            server.bind(("", port))
            threading.Thread(target=handle, args=[server]).start()


def send(address: str, run: str) -> None:
    with ThreadPoolExecutor(len(SHAPES)) as pool:
        list(pool.map(lambda name: _send_shape(address, run, name), SHAPES))


def _open(kind: socket.SocketKind) -> socket.socket:
    sock = socket.socket(socket.AF_INET, kind)
    sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 22)
    return sock


def _record(data: bytes) -> None:
    os.write(sys.stdout.fileno(), b"%s %d\n" % (data.rstrip(b"."), len(data)))


def _serve_udp(server: socket.socket) -> None:
    while True:
        data, client = server.recvfrom(65536)
        _record(data)
        if server.getsockname()[1] != SILENT:
            server.sendto(data, client)


def _serve_tcp(server: socket.socket) -> None:
    def echo(connection: socket.socket) -> None:
        with connection:
            while data := connection.recv(65536):
                connection.sendall(data)

    server.listen()
    while True:
        threading.Thread(target=echo, args=[server.accept()[0]]).start()


def _messages(run: str, name: str) -> Iterator[bytes]:
    shape, draw = SHAPES[name], random.Random(name)
    for burst in range(shape.bursts):
        for number in range(shape.burst_size):
            yield f"{run} {name} {burst}-{number}".encode().ljust(draw.randint(*shape.sizes), b".")
        time.sleep(draw.uniform(*shape.pauses_s))


def _send_shape(address: str, run: str, name: str) -> None:
    shape = SHAPES[name]
    with _open(shape.kind) as sock:
        sock.settimeout(_TIMEOUT_S)
        sock.connect((address, shape.port))
        if shape.kind == socket.SOCK_STREAM:
            with sock.makefile("rb") as answers:
                for message in _messages(run, name):
                    sock.sendall(message)
                    _record(answers.read(len(message)))
            return
        sent = sum(bool(sock.send(message)) for message in _messages(run, name))
        for _ in range(sent if shape.port != SILENT else 0):
            _record(sock.recv(65536))
        # All expected answers have arrived. Wait a little longer, to record a duplicate if there is one.
        sock.settimeout(1.0)
        with contextlib.suppress(TimeoutError):
            _record(sock.recv(65536))


if __name__ == "__main__":
    serve() if sys.argv[1] == "serve" else send(*sys.argv[2:])
