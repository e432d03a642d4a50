"""Forwards TCP from a listening socket (file descriptor ARGV[1]) to ARGV[2]:ARGV[3].

This process runs in the network namespace of a web server, but the listening socket was created in another namespace. A
browser or test in that other namespace can thus reach the web server at 127.0.0.1. No network interface between the two
namespaces is needed.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys


async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
        writer.write_eof()


# Holds a reference to each running task. After a client disconnects, asyncio holds only a weak reference to the
# client's task, so the task could be garbage collected before it finishes.
_serving: set[asyncio.Task[None] | None] = set()


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    task = asyncio.current_task()
    _serving.add(task)
    try:
        to_reader, to_writer = await asyncio.open_connection(sys.argv[2], int(sys.argv[3]))
        await asyncio.gather(pump(reader, to_writer), pump(to_reader, writer))
        to_writer.close()
    except OSError:
        pass
    finally:
        writer.close()
        _serving.discard(task)


async def main() -> None:
    server = await asyncio.start_server(serve, sock=socket.socket(fileno=int(sys.argv[1])))
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
