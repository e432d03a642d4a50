"""Determines how a tunnel connects two nodes: over their LAN, directly over the internet, or through relays."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.models.phrases import UNNAMED_RELAY
from vagus_protocol.messages import Link, LinkState, Relay, Transport

RELAYED: Final = (Relay.DERP, Relay.PEER_RELAY)
NOT_CONNECTED: Final = (LinkState.DOWN, LinkState.UNKNOWN)


class TunnelConnection(NamedTuple):
    """How a pair is connected over one path.

    `transport` is "" if unknown. `relays` holds the names of the relays, sorted. There can be two names, because the
    two ends may use different relays. `tailscale_relay` is the kind of Tailscale relay in use, or None if Tailscale
    does not relay the traffic.
    """

    transport: Literal["", "lan", "direct", "relayed"] = ""
    relays: tuple[str, ...] = ()
    tailscale_relay: Relay | None = None


UNKNOWN: Final = TunnelConnection()
_LAN: Final = TunnelConnection("lan")
_DIRECT: Final = TunnelConnection("direct")


def current_connection(ends: Iterable[LinkSeen | None]) -> TunnelConnection:
    """Return how the pair is connected now. Ignore the report of an end that gets no replies to its probes."""
    return reported_connection([end.link for end in ends if end is not None and end.link.state not in NOT_CONNECTED])


def reported_connection(links: list[Link]) -> TunnelConnection:
    """Return the connection that the tunnels report, whether or not packets get through.

    If the two ends disagree, prefer "relayed" to "direct", and "direct" to "lan".
    """
    relayed, transports = [], []
    for link in links:
        transports.append(link.transport)
        if link.transport == Transport.RELAYED or link.relay in RELAYED:
            relayed.append(link)
    if relayed:
        kind = next((link.relay for link in relayed if link.relay in RELAYED), None)
        names = sorted({link.relayed_by for link in relayed} - {""})
        return TunnelConnection("relayed", tuple(names or ([UNNAMED_RELAY[kind]] if kind else [])), kind)
    if Transport.DIRECT in transports:
        return _DIRECT
    if Transport.LAN in transports:
        return _LAN
    return _DIRECT if any(link.relay is Relay.DIRECT for link in links) else UNKNOWN
