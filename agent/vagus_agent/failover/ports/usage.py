"""Finds the TCP ports that this node connects to on other machines, and the ports that it listens on."""

from __future__ import annotations

import asyncio
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from vagus_agent.base.kernel.tcp_sockets import CLOSE_WAIT, ESTABLISHED, LISTEN, SYN_SENT, TIME_WAIT, in_states
from vagus_agent.config import Config
from vagus_agent.failover.ports.proof import PortTarget
from vagus_agent.links.routes.lookup import own_address
from vagus_protocol.messages import Etcd
from vagus_runtime import names

_PORT_RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
_RESOLVE_TIMEOUT_S: Final = 1.0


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
    listening = {sock.port for sock in in_states(LISTEN)}
    found = OutgoingConnections(set(), set(), set())
    for sock in in_states(ESTABLISHED, SYN_SENT, TIME_WAIT, CLOSE_WAIT):
        # Skip incoming connections. A connection is incoming if this node listens on its local port. The listening
        # socket may already be closed, so also compare the ports: if the remote port is ephemeral and the local port is
        # not, the remote end is the client.
        accepted = sock.port in listening or (low <= sock.remote_port <= high and not low <= sock.port <= high)
        if not accepted:
            target = PortTarget(sock.address, sock.remote, sock.remote_port)
            (found.attempted if sock.state == SYN_SENT else found.established).add(target)
            if sock.state == ESTABLISHED:
                found.open.add(target)
    return found


def public_ports() -> set[int]:
    """Return the TCP ports on which this node listens for other machines. Blocks and raises OSError."""
    return {sock.port for sock in in_states(LISTEN) if not ip_address(sock.address).is_loopback}
