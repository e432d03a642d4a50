"""Tests networks against the ranges from which Tailscale assigns its addresses."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Final

from vagus_agent.config import Network
from vagus_protocol.tailscale import TAILSCALE_NETWORKS, TAILSCALE_RANGES

# Tailscale's ts-input chain drops packets from this range on every interface but its own, including replies.
CGNAT: Final = IPv4Network(TAILSCALE_NETWORKS[0])


def in_tailscale_range(network: Network) -> bool:
    """Return whether `network` lies in the ranges that Tailscale assigns, which need no advertised route."""
    return is_covered(network, TAILSCALE_RANGES)


def is_covered(network: Network, routes: Sequence[Network]) -> bool:
    """Return whether a route in `routes` covers `network`. A /0 route belongs to an exit node and does not count."""
    return any(
        route.prefixlen and route.version == network.version and network.subnet_of(route)  # type: ignore[arg-type]
        for route in routes
    )
