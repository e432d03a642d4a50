"""Decides which of the tailnet's subnet routes fail over together with their router.

A node *offers* its approved routes in its card if it forwards them without NAT. The LAN then sees the same addresses on
both paths, and already has a route back. Another node *adopts* an offered route if its own Tailscale sends that network
to the same peer, and if that peer has confirmed that it would forward the network on the backup. It gives the route
back when the peer reports an obstacle. Both nodes must apply the tailnet's access rules to the backup.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import NamedTuple

from msgspec.structs import replace

from vagus_agent.base.settings.paths import is_enforcing
from vagus_agent.config import Config, Network, Peer
from vagus_agent.links.routes.lookup import destinations, own_address
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import DeviceIndex, ListedDevice, subnets
from vagus_protocol.messages import MAX_SUBNETS

# Maps each subnet to the node that routes it. The subnets that this node offers have its own name.
SubnetRouters = Mapping[str, str]


class SubnetEvidence(NamedTuple):
    services: TailscaleServices
    devices: tuple[ListedDevice, ...]
    # The subnets that each node offers.
    offers: Mapping[str, Sequence[str]]
    # The networks of this node's interfaces, and those of the pods.
    local_networks: Sequence[Network] = ()
    pod_networks: Sequence[Network] = ()


def is_enabled(config: Config) -> bool:
    return config.steering.enabled and config.roster is not None and is_enforcing(config)


def choose(config: Config, evidence: SubnetEvidence, previous: SubnetRouters) -> dict[str, str]:
    """Return the subnets to offer, and those to adopt if their routers forward them."""
    not_lans = [*map(ip_network, config.addresses), *evidence.pod_networks]
    approved = (route for device in evidence.devices for route in subnets(device.own_routes))
    own = [str(route) for route in approved if not any(map(route.overlaps, not_lans))]
    if own and evidence.services.translates_subnets:
        # Peers would not accept this node's LAN as a source on the backup, so its traffic to their LANs must not move.
        return {}
    routers = dict.fromkeys(own[:MAX_SUBNETS], config.node)
    for peer in config.peers if evidence.services.accepts_routes else ():
        routers = dict.fromkeys(_adopted(peer, evidence, previous), peer.name) | routers
    return routers


def _adopted(peer: Peer, evidence: SubnetEvidence, previous: SubnetRouters) -> Iterator[str]:
    for route in subnets(evidence.offers.get(peer.name, ())):
        router = DeviceIndex(evidence.devices).holder(peer.addresses)
        others = (each for device in evidence.devices if device is not router for each in subnets(device.routes))
        # The control server may drop the routes of a router that it cannot reach, which is when the backup is needed.
        is_kept = previous.get(str(route)) == peer.name and not (router and router.online)
        is_routed = is_kept or (router is not None and str(route) in router.routes)
        if is_routed and not any(map(route.overlaps, (*evidence.local_networks, *evidence.pod_networks, *others))):
            yield str(route)


def forwarded(
    node: str, wanted: SubnetRouters, previous: SubnetRouters, forwards: Callable[[str, str], bool | None]
) -> dict[str, str]:
    """Return the `wanted` subnets without those that their routers would drop on the backup.

    `forwards(router, subnet)` returns None until the router has answered. The subnet then stays as it was.
    """

    def is_kept(subnet: str, router: str) -> bool:
        answer = True if router == node else forwards(router, subnet)
        return previous.get(subnet) == router if answer is None else answer

    return {subnet: router for subnet, router in wanted.items() if is_kept(subnet, router)}


def add_prefixes(config: Config, routers: SubnetRouters) -> Config:
    """Return `config` with the adopted subnets among the peers' prefixes, except those that overlap its networks."""
    if not (routers and is_enabled(config)):
        return config
    reserved = [*map(ip_network, config.addresses), *(network for path in config.paths for network in path.networks)]
    reserved += [destination for peer in config.peers for destination in destinations(peer)]

    def prefixes(peer: Peer) -> Iterator[Network]:
        yield from peer.prefixes
        for route in subnets(sorted(subnet for subnet, name in routers.items() if name == peer.name)):
            if own_address(config, route.version) and not any(map(route.overlaps, reserved)):
                yield route

    return replace(config, peers=tuple(replace(peer, prefixes=tuple(prefixes(peer))) for peer in config.peers))
