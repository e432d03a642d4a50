"""Finds what this node gets from the tailnet besides its peers' addresses: names, subnet routes and an exit node."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from vagus_agent.config import Config, Network
from vagus_agent.names import hosts
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import DeviceIndex, ListedDevice, subnets
from vagus_agent.overlay.ranges import is_covered
from vagus_agent.routing import layout
from vagus_protocol.messages import MAX_UNPROTECTED_ITEMS, Unprotected, UnprotectedCode


def findings(
    config: Config,
    services: TailscaleServices,
    devices: tuple[ListedDevice, ...],
    pod_networks: Sequence[Network],
    hosts_text: str,
) -> Iterator[Unprotected]:
    if services.uses_exit_node:
        yield Unprotected(code=UnprotectedCode.EXIT_NODE)
    if services.accepts_routes:
        yield from _subnet_routes(config, devices, pod_networks)
    if services.accepts_dns:
        yield from _names(config, DeviceIndex(devices), hosts_text)


def _subnet_routes(
    config: Config, devices: tuple[ListedDevice, ...], pod_networks: Sequence[Network]
) -> Iterator[Unprotected]:
    # Skip pod subnets here, because the pod network's own checks report them.
    covered = [*pod_networks, *(network for peer in config.peers for network in layout.destinations(peer))]
    routes = {route for device in devices for route in subnets(device.routes) if not is_covered(route, covered)}
    if listed := sorted(map(str, routes))[:MAX_UNPROTECTED_ITEMS]:
        yield Unprotected(code=UnprotectedCode.SUBNET_ROUTE, networks=tuple(listed))


def _names(config: Config, index: DeviceIndex, hosts_text: str) -> Iterator[Unprotected]:
    named = [(peer, device) for peer in config.peers if (device := index.holder(peer.addresses)) and device.dns_name]
    movable = [device.dns_name for peer, device in named if any(map(index.owner, peer.addresses))]
    if not hosts.protects(hosts_text, movable):
        yield Unprotected(code=UnprotectedCode.NAMES_UNPROTECTED)
    if len(movable) < len(named):
        yield Unprotected(code=UnprotectedCode.NAMES_ELSEWHERE)
    yield Unprotected(code=UnprotectedCode.TAILSCALE_DNS)
