"""Finds out whether tailscaled still carries traffic, without relying on its LocalAPI.

Every packet that arrives on Tailscale's interface has passed through tailscaled. An idle tunnel shows no packets, so
the node also pings the tailnet's devices, including those outside the fleet.
"""

from __future__ import annotations

import select
import socket
import struct
import time
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from vagus_agent.base.kernel import route_socket
from vagus_agent.config import Address, Network
from vagus_agent.overlay import gaps
from vagus_agent.repair.decision import TrafficSample

# tailscaled itself answers on these addresses, for example to DNS queries.
_OWN_ADDRESSES: Final = (ip_address("100.100.100.100"), ip_address("fd7a:115c:a1e0::53"))
# Seconds to listen. A tunnel whose direct path has just died needs up to 7 s to switch to a relay.
LISTEN_S: Final = 10.0
_PING_INTERVAL_S: Final = 2.0
# Each ping can start a handshake, so a large tailnet is only sampled. Traffic from any device is noticed regardless.
_MAX_TARGETS: Final = 256
_ETH_P_ALL: Final = 3
# For each IP version: the socket's family and protocol, and an echo request with its checksum.
_ECHO: Final = {
    4: (socket.AF_INET, socket.IPPROTO_ICMP, struct.pack("!BxH4x", 8, 0xF7FF)),
    6: (socket.AF_INET6, socket.IPPROTO_ICMPV6, struct.pack("!BxH4x", 128, 0)),
}


def read_routes() -> list[Network]:
    """Return the destinations that tailscaled routes into the tailnet. Raises OSError."""
    with route_socket.open_socket() as kernel:
        return list(map(ip_network, gaps.read_routes(kernel)))


def sample(interface: str, routes: Sequence[Network], seconds: float = LISTEN_S) -> TrafficSample:
    """Ping the devices in `routes`, and listen on `interface` until a device sends anything. Raises OSError."""
    hosts = [route.network_address for route in routes if route.num_addresses == 1]
    targets = dict.fromkeys((*_OWN_ADDRESSES, *hosts[:_MAX_TARGETS]))
    from_itself, ping_at, end = False, 0.0, time.monotonic() + seconds
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as listener:
        listener.bind((interface, _ETH_P_ALL))
        while (now := time.monotonic()) < end:
            if now >= ping_at:
                ping_at = now + _PING_INTERVAL_S
                for target in targets:
                    _ping(interface, target)
            if not select.select([listener], [], [], min(ping_at, end) - now)[0]:
                continue
            header, (_, _, direction, *_) = listener.recvfrom(40)
            if direction == socket.PACKET_OUTGOING:
                continue
            if ip_address(header[12:16] if header[0] >> 4 == 4 else header[8:24]) not in _OWN_ADDRESSES:
                return TrafficSample(from_devices=True)
            from_itself = True
    return TrafficSample(from_devices=False, from_itself=from_itself)


def _ping(interface: str, target: Address) -> None:
    family, protocol, request = _ECHO[target.version]
    # A ping that cannot be sent counts as unanswered. The node may have no IPv6, for example.
    with suppress(OSError), socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol) as sender:
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
        sender.sendto(request, (str(target), 0))
