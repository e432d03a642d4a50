"""Models flannel's pod networks on this node, and tracks which peer owns each subnet."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Literal, NamedTuple

from msgspec.structs import replace

from vagus_agent.config import Address, Config, Network, Peer
from vagus_agent.links.routes.lookup import destinations, own_address

Backend = Literal["vxlan", "wireguard", "tailscale", "unknown"]


@dataclass(frozen=True, slots=True)
class FlannelDevice:
    """flannel's network interface.

    `remotes` maps the address of each other node to that node's pod subnet.

    `local` and `lower` are set only for vxlan. `local` is the tunnel's source address. `lower` is the interface that
    carries the tunnel's packets.
    """

    name: str
    backend: Backend
    remotes: Mapping[Address, Network] = field(default_factory=dict)
    local: Address | None = None
    lower: str = ""


@dataclass(frozen=True, slots=True)
class FlannelNetwork:
    """A flannel pod network.

    `subnet` is this node's part of `network`. `address` is this node's address in the subnet, or None if the node has
    no such address yet.
    """

    network: Network
    subnet: Network
    masquerades: bool = True
    device: FlannelDevice | None = None
    address: Address | None = None


class SubnetOwner(NamedTuple):
    """The peer that owns a pod subnet, and the flannel backend that carries traffic to the subnet."""

    peer: str
    backend: Backend


SubnetOwners = Mapping[Network, SubnetOwner]


def parse(subnet_env: str) -> Iterator[FlannelNetwork]:
    """Parse flannel's subnet.env and yield its pod network for each address family."""
    values = {key: value for key, _, value in (line.strip().partition("=") for line in subnet_env.splitlines())}
    for prefix in ("FLANNEL_", "FLANNEL_IPV6_"):
        with suppress(KeyError, ValueError):
            subnet = ip_network(values[f"{prefix}SUBNET"], strict=False)
            for network in map(ip_network, values[f"{prefix}NETWORK"].split(",")):
                if 0 < network.prefixlen < subnet.prefixlen < subnet.max_prefixlen and is_subnet_of(subnet, network):
                    yield FlannelNetwork(network, subnet, values.get("FLANNEL_IPMASQ") == "true")


def is_subnet_of(part: Network, whole: Network) -> bool:
    return part.prefixlen >= whole.prefixlen and part.network_address in whole


def update_owners(
    previous: SubnetOwners,
    networks: Iterable[FlannelNetwork],
    peers: Sequence[Peer],
    advertised: Mapping[str, Iterable[Network]],
) -> dict[Network, SubnetOwner]:
    """Return the updated owner of each pod subnet.

    `advertised` maps each peer's name to the subnets that Tailscale routes to the peer.

    During an outage, Tailscale and flannel's device can lose their routes and list no subnets. A failover needs the
    subnets at exactly this time. An empty list therefore does not remove the owners in `previous`.
    """
    names = {address: peer.name for peer in peers for address in peer.addresses}
    owners = {subnet: owner for subnet, owner in previous.items() if owner.peer in names.values()}
    for pods in networks:
        device = pods.device
        if device is not None:
            found = [
                (subnet, SubnetOwner(names[address], device.backend))
                for address, subnet in device.remotes.items()
                if address in names
            ]
        else:
            offers = ((name, subnet) for name in dict.fromkeys(names.values()) for subnet in advertised.get(name, ()))
            found = [(subnet, SubnetOwner(name, "tailscale")) for name, subnet in offers]
        seen = {subnet: owner for subnet, owner in found if _is_remote_subnet(subnet, pods)}
        complete, renewed = bool(device and device.remotes), {owner.peer for owner in seen.values()}
        for subnet, owner in subnets_of(pods, owners).items():
            if complete or owner.peer in renewed or not _is_remote_subnet(subnet, pods):
                del owners[subnet]
        owners |= seen
    return owners


def _is_remote_subnet(subnet: Network, pods: FlannelNetwork) -> bool:
    return is_subnet_of(subnet, pods.network) and subnet.prefixlen == pods.subnet.prefixlen and subnet != pods.subnet


def subnets_of(pods: FlannelNetwork, owners: SubnetOwners) -> dict[Network, SubnetOwner]:
    return {subnet: owner for subnet, owner in owners.items() if is_subnet_of(subnet, pods.network)}


def other_subnets(pods: FlannelNetwork, owners: SubnetOwners) -> list[Network]:
    """Return the pod subnets of cluster machines that are not vagus peers. The list has at most 100 entries."""
    routed = pods.device.remotes.values() if pods.device is not None else ()
    return sorted({subnet for subnet in routed if subnet not in owners and subnet != pods.subnet}, key=str)[:100]


def backend(pods: FlannelNetwork, owners: SubnetOwners) -> Backend:
    if pods.device is not None:
        return pods.device.backend
    return next((owner.backend for owner in subnets_of(pods, owners).values()), "unknown")


def routed_by_tailscale(networks: Iterable[FlannelNetwork], owners: SubnetOwners) -> dict[Network, str]:
    """Return the pod subnets that Tailscale routes without a flannel tunnel, each mapped to the peer that owns it."""
    return {
        subnet: owner.peer
        for pods in networks
        for subnet, owner in subnets_of(pods, owners).items()
        if pods.device is None and owner.backend == "tailscale"
    }


def add_pod_prefixes(config: Config, routed: Mapping[Network, str]) -> Config:
    """Return `config` with each pod subnet in `routed` added to the prefixes of the peer that owns it.

    A subnet that overlaps a configured address or network is skipped.
    """
    if not (routed and config.cluster.route_pods and config.steering.enabled):
        return config
    reserved = [*map(ip_network, config.addresses), *(network for path in config.paths for network in path.networks)]
    reserved += [destination for peer in config.peers for destination in destinations(peer)]
    added: dict[str, list[Network]] = {}
    for subnet in sorted(routed, key=str):
        if own_address(config, subnet.version) and not any(subnet.overlaps(other) for other in reserved):
            added.setdefault(routed[subnet], []).append(subnet)
    peers = (replace(peer, prefixes=(*peer.prefixes, *added.get(peer.name, ()))) for peer in config.peers)
    return replace(config, peers=tuple(peers))
