"""Holds TCP connections open in a host and its pods, and never reopens them. Standard library only.

    serve POD…                            run an echo server in the host and in each pod
    connect FILE NAME,POD,ADDRESS,PORT…   open the connections and write their state to FILE

FILE is JSON and maps each NAME to the send time of its latest echoed chunk, or to the error that ended it. A pod is a
network namespace; an empty name means the host.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import json
import socket
import sys
import time
from pathlib import Path

PORT = 7000
# A chunk is larger than one full TCP segment, so that a wrong MTU breaks the connection.
_CHUNK = bytes(1400)
_INTERVAL_S = 0.5


def _socket(pod: str, family: int) -> socket.socket:
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net") as host, open(f"/run/netns/{pod}" if pod else host.name) as inside:
        assert setns(inside.fileno(), 0) == 0
        sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        assert setns(host.fileno(), 0) == 0
    return sock


async def _echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)


async def serve(pods: list[str]) -> None:
    servers = []
    for pod in ("", *pods):
        listener = _socket(pod, socket.AF_INET6)
        listener.bind(("::", PORT))
        servers.append(await asyncio.start_server(_echo, sock=listener))
    await asyncio.gather(*(server.serve_forever() for server in servers))


async def _hold(states: dict[str, float | str], name: str, pod: str, address: str, port: str) -> None:
    states[name] = 0.0
    try:
        connection = _socket(pod, socket.AF_INET6 if ":" in address else socket.AF_INET)
        await asyncio.get_running_loop().sock_connect(connection, (address, int(port)))
        reader, writer = await asyncio.open_connection(sock=connection)
        while True:
            sent = time.monotonic()
            writer.write(_CHUNK)
            await reader.readexactly(len(_CHUNK))
            states[name] = sent
            await asyncio.sleep(_INTERVAL_S)
    except (OSError, EOFError) as error:
        states[name] = repr(error)


async def connect(file: Path, flows: list[str]) -> None:
    states: dict[str, float | str] = {}
    async with asyncio.TaskGroup() as tasks:
        for flow in flows:
            tasks.create_task(_hold(states, *flow.split(",")))
        while True:
            await asyncio.sleep(_INTERVAL_S)
            file.with_suffix(".new").write_text(json.dumps(states))
            file.with_suffix(".new").replace(file)


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[2:]) if sys.argv[1] == "serve" else connect(Path(sys.argv[2]), sys.argv[3:]))
