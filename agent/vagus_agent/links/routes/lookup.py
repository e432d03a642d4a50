"""Translates between peers and paths, and the addresses, devices and gateways in the kernel's routes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_network

from vagus_agent.config import Address, Config, Network, PathConfig, Peer


@dataclass(frozen=True, slots=True)
class SteeringOutcome:
    """The state of the routes after the agent has checked and updated them.

    `changed` is True if a route or rule was written. `paths` maps each peer to the path that the kernel really uses, or
    to "" if the kernel uses none of our paths. `drift` lists the changes that other programs had made before the
    repair. `missing` lists the routes that cannot be installed now, with reasons. `failed` describes what could not be
    fixed, or is "" on success.
    """

    changed: bool = False
    paths: Mapping[str, str] = field(default_factory=dict)
    drift: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    failed: str = ""


def own_address(config: Config, family: int) -> Address | None:
    """Return this node's service address for `family`, which is the source address of all vagus routes."""
    return next((address for address in config.addresses if address.version == family), None)


def destinations(peer: Peer) -> tuple[Network, ...]:
    """Return the peer's service addresses and prefixes as networks."""
    return tuple(ip_network(address) for address in peer.addresses) + peer.prefixes


def address_in(destination: Network) -> Address:
    """Return an address in `destination` for a route lookup.

    For a prefix this is the second address, because the kernel may treat the first as a broadcast address.
    """
    return destination[min(1, destination.num_addresses - 1)]


def format_destination(destination: Network) -> str:
    """Format a destination for display, omitting the prefix length of a single address."""
    return str(destination.network_address if destination.num_addresses == 1 else destination)


def gateway(peer: Peer, path: PathConfig, family: int) -> str | None:
    """Return the peer's address on `path` for the IP version `family`, or None if no such address is configured."""
    return next((str(address) for address in peer.via.get(path.name, ()) if address.version == family), None)


def path_of(config: Config, peer: Peer, family: int, device: str | None, via: str | None) -> str:
    """Return the name of the path to `peer` that uses `device` and the gateway `via`, or "" if there is none."""
    for path in config.paths_to(peer):
        if path.interface == device and gateway(peer, path, family) == via:
            return path.name
    return ""
