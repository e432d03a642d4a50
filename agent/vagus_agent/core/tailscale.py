"""Whether this node's Tailscale carries its service addresses. The Ansible roles judge by the same rules."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final

from vagus_agent.config import Network
from vagus_protocol.messages import Relay

# Of these Tailscale gives each node one.
_OWN: Final = (ip_network("100.64.0.0/10"), ip_network("fd7a:115c:a1e0::/48"))


@dataclass(frozen=True, slots=True)
class Own:
    """What Tailscale says of this node. `key_left_s`: until its key expires; None: never. `advertised`: the routes that
    it offers to carry; `allowed`: those that the tailnet lets it. `accepts`: whether it uses the routes of others."""

    state: str
    key_left_s: float | None = None
    advertised: tuple[Network, ...] = ()
    allowed: tuple[Network, ...] = ()
    accepts: bool = True


@dataclass(frozen=True, slots=True)
class Services:
    """What tailscaled does itself, instead of passing packets to the kernel unchanged."""

    ssh: bool = False
    # TCP ports of `tailscale serve` and of the web client.
    served_ports: frozenset[int] = frozenset()
    # It translates connections that it forwards to an advertised subnet.
    translates_subnets: bool = False


@dataclass(frozen=True, slots=True)
class Connection:
    """How Tailscale reaches a peer, as the fields of `messages.Link`."""

    relay: Relay | None = None
    transport: str = ""
    relayed_by: str = ""
    # The networks behind the peer that the tailnet has approved.
    subnets: tuple[Network, ...] = field(default=(), compare=False)


def is_tailscales(network: Network) -> bool:
    """Whether Tailscale gave the address itself: it needs no route, and stays on Tailscale."""
    return _covered(network, _OWN)


def not_given(own: Own, networks: Iterable[Network]) -> list[Network]:
    """Those of `networks` that look like Tailscale's own addresses, and are not this node's."""
    known = any(map(is_tailscales, own.allowed))
    return [each for each in networks if known and is_tailscales(each) and not _covered(each, own.allowed)]


def unadvertised(own: Own, networks: Iterable[Network]) -> list[Network]:
    """Which of `networks` it must offer, and does not."""
    return [each for each in networks if not _covered(each, (*_OWN, *own.advertised))]


def unapproved(own: Own, networks: Iterable[Network]) -> list[Network]:
    """The advertised routes that would carry some of `networks`, and are not approved."""
    waiting = [each for each in networks if not _covered(each, (*_OWN, *own.allowed))]
    return [route for route in own.advertised if any(_covered(each, (route,)) for each in waiting)]


def _covered(network: Network, by: Sequence[Network]) -> bool:
    """A /0 is an exit node's, and leads nobody to an address."""
    return any(
        each.prefixlen and each.version == network.version and network.subnet_of(each)  # type: ignore[arg-type]
        for each in by
    )
