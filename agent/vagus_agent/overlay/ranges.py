"""Checks whether a network lies within Tailscale's own address ranges, or within a list of routes."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Final

from vagus_agent.config import Network
from vagus_protocol.tailscale import TAILSCALE_NETWORKS, TAILSCALE_RANGES

# Tailscale's IPv4 range. Tailscale's chain ts-input drops packets from this range unless they arrive on Tailscale's
# interface. Even replies are dropped.
CGNAT: Final = IPv4Network(TAILSCALE_NETWORKS[0])


def in_tailscale_range(network: Network) -> bool:
    """Return whether `network` lies within Tailscale's own address ranges.

    Tailscale routes these addresses by itself, so a node does not need to advertise them.
    """
    return is_covered(network, TAILSCALE_RANGES)


def is_covered(network: Network, routes: Sequence[Network]) -> bool:
    """Return whether a route in `routes` covers `network`. A /0 route belongs to an exit node and does not count."""
    return any(
        route.prefixlen and route.version == network.version and network.subnet_of(route)  # type: ignore[arg-type]
        for route in routes
    )
