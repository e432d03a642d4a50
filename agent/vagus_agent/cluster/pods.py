"""flannel's pod networks on this node, and which peer has which subnet of them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Literal, NamedTuple

from msgspec.structs import replace

from vagus_agent.config import Address, Config, Network, Peer
from vagus_agent.core import ladder

Backend = Literal["vxlan", "wireguard", "tailscale", "unknown"]


@dataclass(frozen=True, slots=True)
class Device:
    """flannel's interface. `remotes`: another node's address → its subnet. Of vxlan only: `local`, the address that it
    sends from; `lower`, the interface that it is bound to."""

    name: str
    backend: Backend
    remotes: Mapping[Address, Network] = field(default_factory=dict)
    local: Address | None = None
    lower: str = ""


@dataclass(frozen=True, slots=True)
class PodNetwork:
    """`subnet`: this node's part of `network`. `address`: this node's own in it, if it has one yet."""

    network: Network
    subnet: Network
    masquerades: bool = True
    device: Device | None = None
    address: Address | None = None


class Owner(NamedTuple):
    """Whose a subnet is, and which backend leads there."""

    peer: str
    backend: Backend


Owners = Mapping[Network, Owner]


def parse(subnet_env: str) -> Iterator[PodNetwork]:
    """The networks in flannel's subnet.env: one for each address family."""
    values = {key: value for key, _, value in (line.strip().partition("=") for line in subnet_env.splitlines())}
    for prefix in ("FLANNEL_", "FLANNEL_IPV6_"):
        with suppress(KeyError, ValueError):
            subnet = ip_network(values[f"{prefix}SUBNET"], strict=False)
            for network in map(ip_network, values[f"{prefix}NETWORK"].split(",")):
                if 0 < network.prefixlen < subnet.prefixlen < subnet.max_prefixlen and inside(subnet, network):
                    yield PodNetwork(network, subnet, values.get("FLANNEL_IPMASQ") == "true")


def inside(part: Network, whole: Network) -> bool:
    return part.prefixlen >= whole.prefixlen and part.network_address in whole


def learn(
    known: Owners, networks: Iterable[PodNetwork], peers: Sequence[Peer], advertised: Mapping[str, Iterable[Network]]
) -> dict[Network, Owner]:
    """`advertised`: peer → the subnets that Tailscale routes to it.

    A subnet is remembered while its source shows nothing: Tailscale and flannel's device lose them just when they are
    needed.
    """
    names = {address: peer.name for peer in peers for address in peer.addresses}
    owners = {subnet: owner for subnet, owner in known.items() if owner.peer in names.values()}
    for pods in networks:
        device = pods.device
        if device is not None:
            found = [(subnet, Owner(names[at], device.backend)) for at, subnet in device.remotes.items() if at in names]
        else:
            offers = ((name, subnet) for name in dict.fromkeys(names.values()) for subnet in advertised.get(name, ()))
            found = [(subnet, Owner(name, "tailscale")) for name, subnet in offers]
        seen = {subnet: owner for subnet, owner in found if _is_another_nodes(subnet, pods)}
        complete, renewed = bool(device and device.remotes), {owner.peer for owner in seen.values()}
        for subnet, owner in subnets_of(pods, owners).items():
            if complete or owner.peer in renewed or not _is_another_nodes(subnet, pods):
                del owners[subnet]
        owners |= seen
    return owners


def _is_another_nodes(subnet: Network, pods: PodNetwork) -> bool:
    return inside(subnet, pods.network) and subnet.prefixlen == pods.subnet.prefixlen and subnet != pods.subnet


def subnets_of(pods: PodNetwork, owners: Owners) -> dict[Network, Owner]:
    return {subnet: owner for subnet, owner in owners.items() if inside(subnet, pods.network)}


def other_subnets(pods: PodNetwork, owners: Owners) -> list[Network]:
    """Those that flannel routes to machines that are not peers; at most a hundred."""
    routed = pods.device.remotes.values() if pods.device is not None else ()
    return sorted({subnet for subnet in routed if subnet not in owners and subnet != pods.subnet}, key=str)[:100]


def backend(pods: PodNetwork, owners: Owners) -> Backend:
    if pods.device is not None:
        return pods.device.backend
    return next((owner.backend for owner in subnets_of(pods, owners).values()), "unknown")


def routed_by_tailscale(networks: Iterable[PodNetwork], owners: Owners) -> dict[Network, str]:
    """Subnet → peer, where flannel has no tunnel of its own."""
    return {
        subnet: owner.peer
        for pods in networks
        for subnet, owner in subnets_of(pods, owners).items()
        if pods.device is None and owner.backend == "tailscale"
    }


def join(config: Config, routed: Mapping[Network, str]) -> Config:
    """`config` with these subnets among its peers' prefixes. What the settings name already wins."""
    if not (routed and config.cluster.route_pods and config.steering.enabled):
        return config
    taken = [*map(ip_network, config.addresses), *(network for path in config.paths for network in path.networks)]
    taken += [destination for peer in config.peers for destination in ladder.destinations(peer)]
    added: dict[str, list[Network]] = {}
    for subnet in sorted(routed, key=str):
        if ladder.own_address(config, subnet.version) and not any(subnet.overlaps(other) for other in taken):
            added.setdefault(routed[subnet], []).append(subnet)
    peers = (replace(peer, prefixes=(*peer.prefixes, *added.get(peer.name, ()))) for peer in config.peers)
    return replace(config, peers=tuple(peers))
