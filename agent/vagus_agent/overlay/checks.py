"""Checks whether Tailscale carries this node's service addresses. The Ansible roles make the same checks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from vagus_agent.config import Address, Network
from vagus_agent.overlay.ranges import in_tailscale_range, is_covered
from vagus_protocol.messages import Relay
from vagus_protocol.tailscale import TAILSCALE_RANGES


@dataclass(frozen=True, slots=True)
class TailscaleSelf:
    """Tailscale's status for this node.

    `key_left_s` is the time until the node's key expires, or None if the key never expires. `advertised` lists the
    routes that the node offers. `allowed` lists the routes that the tailnet has approved for the node. `accepts_routes`
    is True if the node uses the routes that other nodes offer.
    """

    state: str
    key_left_s: float | None = None
    advertised: tuple[Network, ...] = ()
    allowed: tuple[Network, ...] = ()
    accepts_routes: bool = True


@dataclass(frozen=True, slots=True)
class TailscaleServices:
    """Describes the traffic that tailscaled answers or rewrites itself instead of passing it on, and its settings."""

    ssh: bool = False
    # The TCP ports of `tailscale serve` and of Tailscale's web client.
    served_ports: frozenset[int] = frozenset()
    # True if tailscaled applies SNAT to connections that it forwards to an advertised subnet.
    translates_subnets: bool = False
    # The names of the Tailscale Services that this node hosts, such as "svc:web".
    hosted: frozenset[str] = frozenset()
    accepts_dns: bool = False
    accepts_routes: bool = False
    # The device ID or the address of the exit node that this node uses, or "".
    exit_node: str = ""


@dataclass(frozen=True, slots=True)
class TailscaleConnection:
    """How Tailscale reaches a peer. The fields have the same meaning as in `messages.Link`."""

    relay: Relay | None = None
    transport: str = ""
    relayed_by: str = ""
    # The subnet routes that the peer offers and that the tailnet has approved.
    subnets: tuple[Network, ...] = field(default=(), compare=False)
    # The address on the internet at which Tailscale reaches the peer directly.
    public_address: Address | None = field(default=None, compare=False)


class TailscalePeer(NamedTuple):
    """Tailscale's view of a peer. `online` only means that the peer is connected to Tailscale's control server."""

    online: bool
    expired: bool = False
    relay: Relay = Relay.IDLE


class TailscaleActivity(NamedTuple):
    """`received_bytes` is the total from all devices, including those outside the fleet."""

    state: str
    is_key_expired: bool
    received_bytes: int


class TailscaleView(NamedTuple):
    """What `tailscale status` would show. `peers` lacks each peer to whose service addresses Tailscale has no route."""

    state: str
    online: bool
    shields_up: bool
    health: tuple[str, ...]
    peers: Mapping[str, TailscalePeer]


def unassigned(status: TailscaleSelf, networks: Iterable[Network]) -> list[Network]:
    """Return the `networks` that lie in Tailscale's ranges but were not assigned to this node."""
    has_addresses = any(map(in_tailscale_range, status.allowed))
    return [
        network
        for network in networks
        if has_addresses and in_tailscale_range(network) and not is_covered(network, status.allowed)
    ]


def unadvertised(status: TailscaleSelf, networks: Iterable[Network]) -> list[Network]:
    """Return the `networks` that Tailscale cannot route to this node, because the node does not advertise them."""
    return [network for network in networks if not is_covered(network, (*TAILSCALE_RANGES, *status.advertised))]


def unapproved(status: TailscaleSelf, networks: Iterable[Network]) -> list[Network]:
    """Return this node's advertised routes that `networks` need, but that the tailnet's admin has not approved."""
    waiting = [network for network in networks if not is_covered(network, (*TAILSCALE_RANGES, *status.allowed))]
    return [route for route in status.advertised if any(is_covered(network, (route,)) for network in waiting)]
