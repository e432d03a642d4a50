"""Shows Tailscale's filter the UDP flows that began on the backup.

Where no rule admits a peer, Tailscale accepts its datagrams only as replies to one that it has seen leave. A program
that asked over the backup, and now only listens, would lose its stream when the traffic returns. So the agent sends one
packet of each recent flow through Tailscale. Its length field is wrong, so the peer's kernel discards it, and no NAT
changes its ports.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from vagus_agent.base.kernel import raw_packets
from vagus_agent.base.kernel.raw_packets import IpPacket
from vagus_agent.config import Network
from vagus_agent.failover.access import table

# Tailscale remembers only 512 flows. Use at most half, so that the flows to other peers are not pushed out.
_MAX_FLOWS: Final = 256
# What follows the ports. It is as long as an SCTP header, whose checksum it gets wrong.
_INVALID_HEADER: Final = b"\xff\xff" + bytes(6)


def introduce(remotes: Sequence[Network], overlay: str) -> None:
    """Send a packet for the latest flows to `remotes` through the interface `overlay`. Blocks and may raise OSError."""
    flows = [flow for flow in table.read_flows() if any(ip_address(flow.remote) in each for each in remotes)]
    for flow in sorted(flows)[-_MAX_FLOWS:]:
        packet = IpPacket(flow.local, flow.remote, flow.protocol, flow.ports + _INVALID_HEADER)
        # The host's firewall may refuse a single flow.
        with suppress(PermissionError):
            raw_packets.send(packet, interface=overlay)
