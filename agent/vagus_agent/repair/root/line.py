"""Checks that a new tailscaled could reach its coordination server.

The check makes the first request of a starting tailscaled, for the server's public key. Like tailscaled, it bypasses
Tailscale's routes and MagicDNS, which are both dead while tailscaled hangs.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import struct
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, urlsplit

from vagus_agent.collectors import http
from vagus_agent.config import Address
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_runtime import system_files, threads

# Packets with this firewall mark skip Tailscale's routes.
_BYPASS_MARK: Final = 0x80000
# The number is the protocol version of Tailscale 1.102. Without it, headscale refuses the request.
_KEY_RESOURCE: Final = "/key?v=142"
_MAX_BODY_BYTES: Final = 1 << 16
# Seconds for each lookup or request.
_TIMEOUT_S: Final = 5.0
# The most name servers to ask, and the most addresses to try for each IP version.
_MAX_TRIES: Final = 3
# Where the machine's own name servers are listed while MagicDNS has taken over /etc/resolv.conf.
_RESOLVER_FILES: Final = (
    "etc/resolv.conf",
    "etc/resolv.pre-tailscale-backup.conf",
    "run/systemd/resolve/resolv.conf",
    "run/NetworkManager/resolv.conf",
    "run/resolvconf/interface*/*",
    "run/resolvconf/keys/*",
)
_A, _AAAA = 1, 28


async def reach_coordination_server(control_url: str) -> str:
    """Return "" if the server has sent its key, or else the error."""
    url = urlsplit(control_url)
    addresses = await _resolve(url.hostname or "")
    cause = "has no address in DNS"
    for version in (4, 6):
        for address in [address for address in addresses if address.version == version][:_MAX_TRIES]:
            try:
                async with asyncio.timeout(_TIMEOUT_S):
                    await _fetch_key(url, address)
            except TimeoutError:
                cause = "does not answer"
            except OSError as error:
                cause = f"cannot be reached ({error.strerror or error})"
            except http.HttpError as error:
                cause = str(error)
            else:
                return ""
    return f"the coordination server {url.hostname} {cause}"


async def _fetch_key(url: SplitResult, address: Address) -> None:
    context = ssl.create_default_context() if url.scheme == "https" else None
    with _bypassing_socket(address, socket.SOCK_STREAM) as connection:
        await asyncio.get_running_loop().sock_connect(connection, (str(address), url.port or (443 if context else 80)))
        name = url.hostname if context else None
        reader, writer = await asyncio.open_connection(sock=connection.dup(), ssl=context, server_hostname=name)
    with http.aborting(writer):
        status, headers = await http.get(reader, writer, url.netloc, url.path.rstrip("/") + _KEY_RESOURCE)
        # A captive portal, or a proxy in front of a dead server, answers too, but without a key.
        if status != 200 or b'"mkey:' not in await http.read_body(reader, headers, _MAX_BODY_BYTES):
            raise http.HttpError(f"did not send its key (status {status})")


async def _resolve(host: str) -> list[Address]:
    with suppress(OSError):
        async with asyncio.timeout(_TIMEOUT_S):
            found = await threads.run("resolver", lambda: socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
        return [ip_address(entry[4][0]) for entry in found]
    queries = (query(server, host, kind) for server in name_servers(Path("/")) for kind in (_A, _AAAA))
    return list(dict.fromkeys(address for answer in await asyncio.gather(*queries) for address in answer))


def name_servers(root: Path) -> Sequence[Address]:
    """Return the name servers that the machine uses without Tailscale."""
    servers: dict[Address, None] = {}
    for file in (file for pattern in _RESOLVER_FILES for file in sorted(root.glob(pattern))):
        for server in system_files.name_servers(file):
            with suppress(ValueError):
                if not in_tailscale_range(ip_network(server)):
                    servers[ip_address(server)] = None
    return list(servers)[:_MAX_TRIES]


async def query(server: Address, host: str, kind: int, port: int = 53) -> list[Address]:
    """Ask one name server for the host's addresses; see RFC 1035, section 4.1. Any failure gives an empty list."""
    loop = asyncio.get_running_loop()
    name = b"".join(bytes([len(label)]) + label for label in host.rstrip(".").encode("idna").split(b"."))
    request = os.urandom(2) + struct.pack("!5H", 0x0100, 1, 0, 0, 0) + name + struct.pack("!x2H", kind, 1)
    with suppress(OSError, ValueError, IndexError, struct.error), _bypassing_socket(server, socket.SOCK_DGRAM) as udp:
        async with asyncio.timeout(_TIMEOUT_S):
            await loop.sock_connect(udp, (str(server), port))
            await loop.sock_sendall(udp, request)
            reply = await loop.sock_recv(udp, 4096)
        if reply[:2] == request[:2]:
            return _parse_answers(reply, len(request), kind)
    return []


def _parse_answers(reply: bytes, offset: int, kind: int) -> list[Address]:
    addresses = []
    for _ in range(struct.unpack_from("!H", reply, 6)[0]):
        # Skip the record's name, which ends with a zero byte or with a pointer of two bytes.
        while 0 < reply[offset] < 0xC0:
            offset += 1 + reply[offset]
        offset += 2 if reply[offset] else 1
        record_kind, length = struct.unpack_from("!H6xH", reply, offset)
        offset += 10 + length
        if record_kind == kind:
            addresses.append(ip_address(reply[offset - length : offset]))
    return addresses


def _bypassing_socket(address: Address, kind: int) -> socket.socket:
    connection = socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6, kind)
    connection.setblocking(False)
    # Without the mark, the check can only fail where it should have passed.
    with suppress(PermissionError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, _BYPASS_MARK)
    return connection
