"""How a path's tunnel connects a pair: on the LAN, directly, or through relays."""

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

    `transport` is "" if unknown. `relays` holds the sorted relay names; the two ends may use different relays.
    `tailscale_relay` is set only if Tailscale relays the traffic, and says which kind of relay it uses.
    """

    transport: Literal["", "lan", "direct", "relayed"] = ""
    relays: tuple[str, ...] = ()
    tailscale_relay: Relay | None = None


UNKNOWN: Final = TunnelConnection()
_LAN: Final = TunnelConnection("lan")
_DIRECT: Final = TunnelConnection("direct")


def current_connection(ends: Iterable[LinkSeen | None]) -> TunnelConnection:
    """Return the connection as reported by the ends that currently receive probe replies."""
    return reported_connection([end.link for end in ends if end is not None and end.link.state not in NOT_CONNECTED])


def reported_connection(links: list[Link]) -> TunnelConnection:
    """Return the connection that the tunnels report, whether or not packets get through.

    If the two ends disagree, the less direct connection wins.
    """
    if relayed := [link for link in links if link.transport == Transport.RELAYED or link.relay in RELAYED]:
        kind = next((link.relay for link in relayed if link.relay in RELAYED), None)
        names = sorted({link.relayed_by for link in relayed} - {""})
        return TunnelConnection("relayed", tuple(names or ([UNNAMED_RELAY[kind]] if kind else [])), kind)
    transports = [link.transport for link in links]
    if Transport.DIRECT in transports:
        return _DIRECT
    if Transport.LAN in transports:
        return _LAN
    return _DIRECT if any(link.relay is Relay.DIRECT for link in links) else UNKNOWN
