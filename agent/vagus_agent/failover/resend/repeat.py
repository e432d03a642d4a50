"""Sends a request again, with the same effect as its program's own retry. Calls block.

The packet gets back the addresses that it had before NAT, and then passes the host's routes, NAT and outgoing rules.
But the kernel takes it for the agent's packet, and skips the rules for forwarded packets and for the program's user.
So the firewall is also evaluated here, and a request is left to its program unless it certainly passes.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Sequence
from functools import cache
from typing import Final

from vagus_agent.base.kernel import conntrack, raw_packets
from vagus_agent.base.kernel.nft_matches import VXLAN_PORTS
from vagus_agent.base.kernel.raw_packets import IpPacket
from vagus_agent.failover.copies.plan import UnansweredRequest
from vagus_agent.failover.netfilter import host, ruleset
from vagus_agent.failover.netfilter.trace import Action, FirewallInterface, TracedPacket, trace

log = logging.getLogger("vagus")

# The UDP, vxlan and Ethernet headers in front of a pod's packet.
_VXLAN_BYTES: Final = 30


def send_again(requests: Sequence[UnansweredRequest], interface: str) -> None:
    """`interface` is that of the new path."""
    read_rules = cache(ruleset.read_outgoing)
    for request in () if host.uses_legacy_iptables() else requests:
        try:
            sent = _parse(request.data)
            packet = _completed(conntrack.before_nat(sent))
            # A pod's packet is forwarded to the vxlan interface, which no move changes.
            forwarded = bool(request.in_index) and not _is_vxlan(sent)
            source, destination = int.from_bytes(packet.source), int.from_bytes(sent.destination)
            retry = TracedPacket(
                (source, source),
                (destination, destination),
                sent.version,
                _interface(socket.if_indextoname(request.in_index)) if forwarded else None,
                _interface(interface),
                sent.protocol,
                ports=(int.from_bytes(packet.segment[:2]), int.from_bytes(sent.segment[2:4])),
                is_unmarked=False,
            )
            result = trace(read_rules(sent.version, forwarded=forwarded), retry)
            if all(rule.action is Action.ACCEPT for rule in (result.verdict, *result.exceptions)):
                raw_packets.send(packet, mark=request.mark)
        except (OSError, ValueError) as error:
            log.debug("a request to %s was not sent again: %s", request.peer, error)


def _interface(name: str) -> FirewallInterface:
    return FirewallInterface(name, socket.if_nametoindex(name))


def _parse(data: bytes) -> IpPacket:
    """Raise ValueError unless `data` is a whole TCP or UDP packet without IP options."""
    if len(data) >= 28 and data[0] == 0x45 and int.from_bytes(data[2:4]) == len(data):
        packet = IpPacket(data[12:16], data[16:20], data[9], data[20:])
    elif len(data) >= 48 and data[0] >> 4 == 6 and int.from_bytes(data[4:6]) == len(data) - 40:
        packet = IpPacket(data[8:24], data[24:40], data[6], data[40:])
    else:
        raise ValueError("it is incomplete, or has IP options")
    # With TCP Fast Open, a server's program could get the data twice.
    is_bare_tcp = (
        packet.protocol == socket.IPPROTO_TCP
        and packet.segment[12:13]
        and len(packet.segment) == 4 * (packet.segment[12] >> 4)
    )
    if not is_bare_tcp and packet.protocol != socket.IPPROTO_UDP:
        raise ValueError("it is neither a datagram nor a bare SYN")
    return packet


def _is_vxlan(packet: IpPacket) -> bool:
    return packet.protocol == socket.IPPROTO_UDP and int.from_bytes(packet.segment[2:4]) in VXLAN_PORTS


def _completed(packet: IpPacket) -> IpPacket:
    """Return the packet with its checksums, which the kernel had left to the interface."""
    if _is_vxlan(packet):
        inner = _parse(packet.segment[_VXLAN_BYTES:]).with_checksum().segment
        packet = packet._replace(segment=packet.segment[: -len(inner)] + inner)
    return packet.with_checksum()
