"""Chooses and validates the public endpoint of a joining node.

The endpoint is the host and port at which other nodes reach this node's WireGuard tunnel. vagus assumes that every site
can reach a node that has an endpoint, and uses such a node as a relay.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from vagus_controller.config import JoinConfig
from vagus_controller.core.fleet import cards
from vagus_controller.core.fleet.facts import (
    InvalidCardValue,
)
from vagus_controller.core.fleet.text import invalid
from vagus_controller.joining.settings import TUNNEL_PORT
from vagus_protocol.tailscale import TAILSCALE_NETWORKS

# The default networks of k3s (pods, services) and of flannel.
_CLUSTER_NETWORKS: Final = ("10.42.0.0/16", "10.43.0.0/16", "10.244.0.0/16")
_PRIVATE_NETWORKS: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "192.0.0.0/24")))


def endpoint_error(endpoint: str, join: JoinConfig) -> str:
    """Return why the backup network cannot use `endpoint`, or "" if it can."""
    try:
        host = cards.endpoint_host(endpoint)
    except InvalidCardValue as error:
        return invalid(error)
    if isinstance(host, str):
        return "it is a Tailscale name, so the backup would fail with Tailscale" if host.endswith(".ts.net") else ""
    if host.is_link_local or host.is_reserved:
        return f"other nodes cannot reach {host}"
    for name, networks in (
        ("Tailscale's network", TAILSCALE_NETWORKS),
        ("the service network", join.service_networks),
        ("the backup network", join.backup_networks),
        ("the Kubernetes network", _CLUSTER_NETWORKS),
    ):
        for network in networks:
            if host in ip_network(network):
                return f"{host} is inside {name} {network}, which cannot carry the backup"
    return ""


def guess(join: JoinConfig, client: str, addresses: Iterable[str], *, is_local: bool, port: int = TUNNEL_PORT) -> str:
    """Guess the endpoint of a joining machine. Return "" unless the machine looks reachable from everywhere.

    `addresses` are the machine's own addresses, and `client` is the source address of its request.

    Every node can reach the controller's own machine (`is_local`). Any other machine needs a public IPv4 address. A
    private address works only inside its LAN, and home routers block incoming IPv6. The agents discover private and
    IPv6 addresses by themselves.
    """
    if is_local:
        hosts = [f"[{join.address}]" if ":" in join.address else join.address]
    else:
        own, seen = _parse_addresses(addresses), _parse_addresses([client])
        if not seen or seen[0] not in own:
            return ""
        hosts = [str(candidate) for candidate in (seen if seen[0].version == 4 else own) if _is_public_ipv4(candidate)]
    endpoints = (f"{host}:{port}" for host in hosts)
    return next((candidate for candidate in endpoints if not endpoint_error(candidate, join)), "")


def _is_public_ipv4(address: cards.Address) -> bool:
    return address.version == 4 and not any(address in network for network in _PRIVATE_NETWORKS)


def _parse_addresses(texts: Iterable[str]) -> list[cards.Address]:
    addresses = []
    for text in texts:
        with suppress(ValueError):
            addresses.append(cards.parse_address(text))
    return addresses
