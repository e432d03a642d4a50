"""Usage: hide_netmap.py SOCKET. Forwards SOCKET to tailscaled, but never asks the event stream for the network map.

To its clients, the lab's Tailscale then looks like 1.106, whose event stream has no map.
"""

from __future__ import annotations

import asyncio
import re
import sys
from contextlib import closing, suppress

# Options from NotifyWatchOpt in Tailscale's ipn package.
INITIAL_STATE, INITIAL_NETMAP = 1 << 1, 1 << 3


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)


async def serve(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    from_daemon, to_daemon = await asyncio.open_unix_connection("/run/tailscale/tailscaled.sock")
    request = await from_client.readline()
    to_daemon.write(
        re.sub(rb"(?<=mask=)\d+", lambda mask: b"%d" % (int(mask[0]) & ~INITIAL_NETMAP | INITIAL_STATE), request)
    )
    await asyncio.gather(forward(from_client, to_daemon), forward(from_daemon, to_client))


async def main() -> None:
    server = await asyncio.start_unix_server(serve, sys.argv[1])
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
