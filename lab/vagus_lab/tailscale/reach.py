"""Finds out which connections succeed from a host. Standard library only.

    serve ADDRESS,… PORT…   answer TCP connections and UDP datagrams on each address and port
    try FIRST_PORT          read attempts from stdin, and print the positions of those that got an answer

An attempt is [PROTOCOL, SOURCE, DESTINATION, PORT] in JSON, and its protocol is "tcp", "udp" or "icmp". Each attempt
gets its own source port, counting from FIRST_PORT. A filter can therefore never take it for a reply.
"""

from __future__ import annotations

import asyncio
import json
import select
import socket
import sys
from contextlib import suppress

_TIMEOUT_S = 1.5
# The pause between two attempts, so that they do not overflow a queue on their way.
_SPACING_S = 0.002


def _family(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def serve(addresses: list[str], ports: list[int]) -> None:
    servers = []
    for address, port in ((address, port) for address in addresses for port in ports):
        servers.append(socket.create_server((address, port), family=_family(address), backlog=1024))
        servers.append(socket.socket(_family(address), socket.SOCK_DGRAM))
        servers[-1].bind((address, port))
    print("ready", flush=True)
    while True:
        for server in select.select(servers, [], [])[0]:
            with suppress(OSError):
                if server.type == socket.SOCK_STREAM:
                    server.accept()[0].close()
                else:
                    server.sendto(*server.recvfrom(100))


async def _is_answered(position: int, source_port: int, protocol: str, source: str, target: str, port: int) -> bool:
    await asyncio.sleep(position * _SPACING_S)
    loop, family = asyncio.get_running_loop(), _family(target)
    icmp, echo_request = (socket.IPPROTO_ICMP, 8) if family == socket.AF_INET else (socket.IPPROTO_ICMPV6, 128)
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    with socket.socket(family, kind | socket.SOCK_NONBLOCK, icmp if protocol == "icmp" else 0) as client:
        client.bind((source, source_port if protocol == "udp" else 0))
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                if protocol == "tcp":
                    await loop.sock_connect(client, (target, port))
                else:
                    client.connect((target, port))
                    await loop.sock_sendall(client, bytes([echo_request, *bytes(7)]))
                    await loop.sock_recv(client, 100)
        except OSError:
            return False
    return True


async def attempt(first_port: int, attempts: list[tuple[str, str, str, int]]) -> None:
    results = (_is_answered(position, first_port + position, *item) for position, item in enumerate(attempts))
    print(json.dumps([position for position, answered in enumerate(await asyncio.gather(*results)) if answered]))


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(sys.argv[2].split(","), [*map(int, sys.argv[3:])])
    else:
        asyncio.run(attempt(int(sys.argv[2]), json.load(sys.stdin)))
