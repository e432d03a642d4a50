"""Finds the TCP ports that this node connects to on other machines, and the ports that it listens on."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from vagus_agent.config import Config
from vagus_agent.kernel.connections import sockets
from vagus_agent.ports.proof import PortTarget
from vagus_agent.routing.layout import own_address
from vagus_protocol.messages import Etcd
from vagus_runtime import names

_PORT_RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
# States from linux/tcp_states.h. TIME_WAIT keeps a short connection visible for a minute.
_ESTABLISHED, _SYN_SENT, _TIME_WAIT, _CLOSE_WAIT, _LISTEN = 1, 2, 6, 8, 10
# struct inet_diag_msg (linux/inet_diag.h): family, state, ports, addresses, and a listener's queue length and limit.
# Netlink attributes follow it.
_MESSAGE: Final = struct.Struct("=BB2x2s2s16s16s16xII8x")
_V6ONLY: Final = struct.pack("=HHB", 5, 11, 1)
_RESOLVE_TIMEOUT_S: Final = 1.0


class TcpSocket(NamedTuple):
    state: int
    address: str
    port: int
    remote: str
    remote_port: int
    overloaded: bool
    v6only: bool


class OutgoingConnections(NamedTuple):
    # Connections that are open or were closed recently.
    established: set[PortTarget]
    # Connections that are still waiting for the handshake.
    attempted: set[PortTarget]
    open: set[PortTarget]


async def configured_targets(config: Config, etcd: Etcd | None) -> list[PortTarget]:
    """Return the addresses and ports that appear in etcd's peer URLs and in the configured service checks."""
    urls = [url for member in (etcd.members if etcd else ()) for url in member.peer_urls]
    urls += [check.http or f"tcp://{check.tcp}" for check in config.checks]
    return [target for target in await asyncio.gather(*(_target(config, url) for url in urls)) if target]


async def _target(config: Config, url: str) -> PortTarget | None:
    try:
        parts = urlsplit(url)
        for address in map(ip_address, await names.resolve(parts.hostname or "", _RESOLVE_TIMEOUT_S)):
            if (source := own_address(config, address.version)) is not None:
                return PortTarget(str(source), str(address), parts.port or (443 if parts.scheme == "https" else 80))
    except (OSError, ValueError):
        pass  # Ignore the error. The service check or etcd already reports it.
    return None


def connections() -> OutgoingConnections:
    """Return this node's outgoing connections. Blocks and raises OSError."""
    low, high = map(int, _PORT_RANGE.read_text().split())
    listening = {sock.port for sock in _sockets(_LISTEN)}
    found = OutgoingConnections(set(), set(), set())
    for sock in _sockets(_ESTABLISHED, _SYN_SENT, _TIME_WAIT, _CLOSE_WAIT):
        # Skip incoming connections. A connection is incoming if this node listens on its local port. The listening
        # socket may already be closed, so also compare the ports: if the remote port is ephemeral and the local port is
        # not, the remote end is the client.
        accepted = sock.port in listening or (low <= sock.remote_port <= high and not low <= sock.port <= high)
        if not accepted:
            target = PortTarget(sock.address, sock.remote, sock.remote_port)
            (found.attempted if sock.state == _SYN_SENT else found.established).add(target)
            if sock.state == _ESTABLISHED:
                found.open.add(target)
    return found


def tcp_connections() -> Iterator[tuple[str, str, int]]:
    """Yield the client, the server and its port for each open or recent connection. Blocks and raises OSError."""
    listening = {sock.port for sock in _sockets(_LISTEN)}
    for sock in _sockets(_ESTABLISHED, _TIME_WAIT, _CLOSE_WAIT):
        is_incoming = sock.port in listening
        yield (sock.remote, sock.address, sock.port) if is_incoming else (sock.address, sock.remote, sock.remote_port)


def public_ports() -> set[int]:
    """Return the TCP ports on which this node listens for other machines. Blocks and raises OSError."""
    return {sock.port for sock in _sockets(_LISTEN) if not ip_address(sock.address).is_loopback}


def listeners(address: str, port: int) -> list[TcpSocket]:
    """Return the listening sockets that would accept a connection to this address. Blocks and raises OSError."""
    is_ipv6 = ":" in address
    return [
        sock
        for sock in _sockets(_LISTEN)
        if sock.port == port
        and (sock.address in (address, "::" if is_ipv6 else "0.0.0.0") or (sock.address == "::" and not sock.v6only))
    ]


def _sockets(*states: int) -> Iterator[TcpSocket]:
    for message in sockets(socket.IPPROTO_TCP, sum(1 << state for state in states)):
        family, state, port, remote_port, address, remote, queued, limit = _MESSAGE.unpack_from(message)
        ends = (
            _format_address(family, address),
            int.from_bytes(port),
            _format_address(family, remote),
            int.from_bytes(remote_port),
        )
        yield TcpSocket(state, *ends, queued > limit, _V6ONLY in message[_MESSAGE.size :])


def _format_address(family: int, address: bytes) -> str:
    return socket.inet_ntop(family, address[:4] if family == socket.AF_INET else address).removeprefix("::ffff:")
