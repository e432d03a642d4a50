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
from vagus_agent.kernel import connections as traffic
from vagus_agent.ports.proof import Target
from vagus_agent.routing.layout import own_address
from vagus_protocol.messages import Etcd
from vagus_runtime import names

# States from linux/tcp_states.h. TIME_WAIT keeps a short connection visible for a minute.
_ESTABLISHED, _SYN_SENT, _TIME_WAIT, _CLOSE_WAIT, _LISTEN = 1, 2, 6, 8, 10
# struct inet_diag_msg (linux/inet_diag.h): family, state, ports, addresses, and a listener's queue length and limit.
# Netlink attributes follow it.
_MESSAGE: Final = struct.Struct("=BB2x2s2s16s16s16xII8x")
_V6ONLY: Final = struct.pack("=HHB", 5, 11, 1)
_LOOK_UP_S: Final = 1.0


class Socket(NamedTuple):
    state: int
    address: str
    port: int
    remote: str
    remote_port: int
    overloaded: bool
    v6only: bool


class Connections(NamedTuple):
    # Connections that are open or were closed recently.
    made: set[Target]
    # Connections that are still waiting for the handshake.
    tried: set[Target]
    open: set[Target]


async def configured(config: Config, etcd: Etcd | None) -> list[Target]:
    """Return the targets named by etcd's peer URLs and by the configured service checks."""
    urls = [url for member in (etcd.members if etcd else ()) for url in member.peer_urls]
    urls += [check.http or f"tcp://{check.tcp}" for check in config.checks]
    return [target for target in await asyncio.gather(*(_target(config, url) for url in urls)) if target]


async def _target(config: Config, url: str) -> Target | None:
    try:
        parts = urlsplit(url)
        for address in map(ip_address, await names.look_up(parts.hostname or "", _LOOK_UP_S)):
            if (source := own_address(config, address.version)) is not None:
                return Target(str(source), str(address), parts.port or (443 if parts.scheme == "https" else 80))
    except (OSError, ValueError):
        pass  # The service check or etcd reports the failed lookup.
    return None


def connections() -> Connections:
    """Return this node's outgoing connections. Blocks and raises OSError."""
    low, high = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    listening = {one.port for one in _sockets(_LISTEN)}
    found = Connections(set(), set(), set())
    for one in _sockets(_ESTABLISHED, _SYN_SENT, _TIME_WAIT, _CLOSE_WAIT):
        # Also guess from the port range, because an accepted connection can outlive its listener.
        accepted = one.port in listening or (low <= one.remote_port <= high and not low <= one.port <= high)
        if not accepted:
            target = Target(one.address, one.remote, one.remote_port)
            (found.tried if one.state == _SYN_SENT else found.made).add(target)
            if one.state == _ESTABLISHED:
                found.open.add(target)
    return found


def public_ports() -> set[int]:
    """Return the TCP ports on which this node listens for other machines. Blocks and raises OSError."""
    return {one.port for one in _sockets(_LISTEN) if not ip_address(one.address).is_loopback}


def listeners(address: str, port: int) -> list[Socket]:
    """Return the listening sockets that would accept a connection to this address. Blocks and raises OSError."""
    six = ":" in address
    return [
        one
        for one in _sockets(_LISTEN)
        if one.port == port
        and (one.address in (address, "::" if six else "0.0.0.0") or (one.address == "::" and not one.v6only))
    ]


def _sockets(*states: int) -> Iterator[Socket]:
    for message in traffic.sockets(socket.IPPROTO_TCP, sum(1 << state for state in states)):
        family, state, port, remote_port, address, remote, queued, limit = _MESSAGE.unpack_from(message)
        ends = _text(family, address), int.from_bytes(port), _text(family, remote), int.from_bytes(remote_port)
        yield Socket(state, *ends, queued > limit, _V6ONLY in message[_MESSAGE.size :])


def _text(family: int, address: bytes) -> str:
    return socket.inet_ntop(family, address[:4] if family == socket.AF_INET else address).removeprefix("::ffff:")
