"""Finds what this node gets from the tailnet besides its peers' addresses: names, subnet routes and an exit node."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from vagus_agent.config import Config, Network
from vagus_agent.links.routes.lookup import destinations
from vagus_agent.names import hosts
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import DeviceIndex, ListedDevice, subnets
from vagus_agent.overlay.ranges import is_covered
from vagus_protocol.messages import MAX_UNPROTECTED_ITEMS, Unprotected, UnprotectedCode

# Returns what the hosts file says about the given full names.
ReadHosts = Callable[[Collection[str]], hosts.HostsContent]


def findings(
    config: Config,
    services: TailscaleServices,
    devices: tuple[ListedDevice, ...],
    pod_networks: Sequence[Network],
    read_hosts: ReadHosts,
) -> Iterator[Unprotected]:
    index = DeviceIndex(devices)
    peers = {device.id: peer.name for peer in config.peers if (device := index.holder(peer.addresses))}
    if services.exit_node:
        device_id = next((each.id for each in devices if services.exit_node in each.addresses), services.exit_node)
        yield Unprotected(code=UnprotectedCode.EXIT_NODE, peer=peers.get(device_id, ""))
    if services.accepts_routes:
        yield from _subnet_routes(config, devices, peers, pod_networks)
    if services.accepts_dns:
        yield from _names(config, index, read_hosts)


def _subnet_routes(
    config: Config, devices: tuple[ListedDevice, ...], peers: Mapping[str, str], pod_networks: Sequence[Network]
) -> Iterator[Unprotected]:
    """Yield a finding for each peer with such routes, and one for all other routers. `peers` is keyed by device ID."""
    # Skip pod subnets here, because the pod network's own checks report them.
    covered = [*pod_networks, *(network for peer in config.peers for network in destinations(peer))]
    by_router: dict[str, set[str]] = {}
    for device in devices:
        for route in subnets(device.routes):
            if not is_covered(route, covered):
                by_router.setdefault(peers.get(device.id, ""), set()).add(str(route))
    for peer, routes in sorted(by_router.items()):
        listed = tuple(sorted(routes)[:MAX_UNPROTECTED_ITEMS])
        yield Unprotected(code=UnprotectedCode.SUBNET_ROUTE, peer=peer, networks=listed)


def _names(config: Config, index: DeviceIndex, read_hosts: ReadHosts) -> Iterator[Unprotected]:
    named = [(peer, device) for peer in config.peers if (device := index.holder(peer.addresses)) and device.dns_name]
    movable = [device.dns_name for peer, device in named if any(map(index.owner, peer.addresses))]
    content = read_hosts(movable)
    if not (content.lists(movable) or content.is_catching_up):
        ports = (hosts.DNS_PORT,) if content.has_note(hosts.DNS_SERVER) else ()
        yield Unprotected(code=UnprotectedCode.NAMES_UNPROTECTED, ports=ports)
    elif left_out := content.noted_names(hosts.SEARCH_DOMAIN):
        yield Unprotected(code=UnprotectedCode.NAMES_UNPROTECTED, networks=left_out[:MAX_UNPROTECTED_ITEMS])
    if len(movable) < len(named):
        yield Unprotected(code=UnprotectedCode.NAMES_ELSEWHERE)
    on_lan = content.noted_names(hosts.ON_LAN)
    yield Unprotected(code=UnprotectedCode.TAILSCALE_DNS, networks=on_lan[:MAX_UNPROTECTED_ITEMS])
