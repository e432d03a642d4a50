"""Checks that a new tailscaled could reach its coordination server.

The check makes the first request of a starting tailscaled, for the server's public key. Like tailscaled, it bypasses
Tailscale's routes and MagicDNS, which are both dead while tailscaled hangs.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, urlsplit

import dns.exception
import dns.query
import dns.resolver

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
    with _bypassing_socket(
        socket.AF_INET if address.version == 4 else socket.AF_INET6, socket.SOCK_STREAM
    ) as connection:
        await asyncio.get_running_loop().sock_connect(connection, (str(address), url.port or (443 if context else 80)))
        name = url.hostname if context else None
        reader, writer = await asyncio.open_connection(sock=connection.dup(), ssl=context, server_hostname=name)
    with http.aborting(writer):
        response = await http.get(reader, writer, url.netloc, url.path.rstrip("/") + _KEY_RESOURCE)
        # A captive portal, or a proxy in front of a dead server, answers too, but without a key.
        if response.status != 200 or b'"mkey:' not in await http.read_body(response, _MAX_BODY_BYTES):
            raise http.HttpError(f"did not send its key (status {response.status})")


async def _resolve(host: str) -> list[Address]:
    with suppress(OSError):
        async with asyncio.timeout(_TIMEOUT_S):
            found = await threads.run("resolver", lambda: socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
        return [ip_address(entry[4][0]) for entry in found]
    queries = (partial(query, server, host, kind) for server in name_servers(Path("/")) for kind in ("A", "AAAA"))
    answers = await asyncio.gather(*(threads.run("resolver", each) for each in queries))
    return list(dict.fromkeys(address for answer in answers for address in answer))


def name_servers(root: Path) -> Sequence[Address]:
    """Return the name servers that the machine uses without Tailscale."""
    servers: dict[Address, None] = {}
    for file in (file for pattern in _RESOLVER_FILES for file in sorted(root.glob(pattern))):
        for server in system_files.name_servers(file):
            with suppress(ValueError):
                if not in_tailscale_range(ip_network(server)):
                    servers[ip_address(server)] = None
    return list(servers)[:_MAX_TRIES]


def query(server: Address, host: str, kind: str, port: int = 53) -> list[Address]:
    """Ask one name server for the host's addresses. This call blocks. Any failure gives an empty list."""
    dns.query.socket_factory = _bypassing_socket
    resolver = dns.resolver.Resolver(configure=False)
    resolver.port, resolver.nameservers = port, [str(server)]
    with suppress(dns.exception.DNSException):
        return [ip_address(record.address) for record in resolver.resolve(host, kind, lifetime=_TIMEOUT_S)]
    return []


def _bypassing_socket(family: int, kind: int, protocol: int = 0) -> socket.socket:
    connection = socket.socket(family, kind, protocol)
    connection.setblocking(False)
    # Without the mark, the check can only fail where it should have passed.
    with suppress(PermissionError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, _BYPASS_MARK)
    return connection
