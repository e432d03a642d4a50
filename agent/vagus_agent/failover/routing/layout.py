"""Computes the routes and rules that this node should have, and how they differ from the installed ones.

vagus uses one routing table, and one rule for each address family. Every route carries vagus's protocol number. The
source address of the routes is this node's service address (the address that stays the same on every path).

The table holds several routes to each service address of a peer. The kernel uses the route with the lowest metric:

- Metric 10 is the "override". This route exists only while the peer is assigned to a path other than its primary path.

- Metric 100 is the route over the primary path.

- Metrics 500, 600 and so on are the routes over the other paths. The kernel falls back to these routes when an
  interface disappears.

- Metric 9999 is an `unreachable` route, so that traffic never leaks to the default route.

A peer's prefixes (the networks behind the peer) get the same routes. `diff` never removes a route before the
replacement is installed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final

from vagus_agent.base.kernel.entries import Route
from vagus_agent.config import Config, Network, PathConfig, Peer
from vagus_agent.links.routes.lookup import destinations, gateway, own_address
from vagus_agent.overlay.mtu import route_mtus
from vagus_protocol.path_names import path_label

OVERRIDE_METRIC: Final = 10
PRIMARY_METRIC: Final = 100
FALLBACK_METRIC: Final = 500
FALLBACK_STEP: Final = 100
UNREACHABLE_METRIC: Final = 9999


@dataclass(frozen=True, slots=True)
class WantedRoutes:
    """The routes that should be installed. `missing` explains each route that cannot be installed now."""

    routes: frozenset[Route]
    missing: tuple[str, ...] = ()


def covers(route: Route, destination: Network) -> bool:
    """Return whether `route` matches any address in `destination`."""
    network = ip_network(route.destination)
    return network.version == destination.version and network.overlaps(destination)


def wanted_routes(config: Config, interfaces: Mapping[str, int | None], overrides: Mapping[str, str]) -> WantedRoutes:
    """Return the routes that should exist for all peers.

    `interfaces` maps each path to its interface index, or to None while the interface is missing or down. `overrides`
    maps peers to their assigned paths. A peer gets an override route only if `overrides` assigns the peer to a path
    other than its primary path.
    """
    routes: set[Route] = set()
    missing: list[str] = []
    limits = route_mtus(config)
    names = {peer.name for peer in config.peers}
    missing += [f"{name} is not a peer of this node" for name in overrides if name not in names]
    for peer in config.peers:
        paths = config.paths_to(peer)
        assigned = overrides.get(peer.name)
        if assigned is not None and assigned not in {path.name for path in paths}:
            missing.append(f"there is no path {assigned} to {peer.name} in the configuration")
            assigned = None
        path_metrics = [
            (PRIMARY_METRIC if index == 0 else FALLBACK_METRIC + (index - 1) * FALLBACK_STEP, path)
            for index, path in enumerate(paths)
        ]
        path_metrics += [
            (OVERRIDE_METRIC, path) for index, path in enumerate(paths) if path.name == assigned and index > 0
        ]
        for metric, path in path_metrics:
            if interfaces.get(path.name) is None:
                label = "override" if metric == OVERRIDE_METRIC else "rung"
                missing.append(
                    f"no {label} {path_label(path.name)} to {peer.name}: interface {path.interface} is missing or down"
                )
        for destination in destinations(peer):
            source = own_address(config, destination.version)
            if source is None:
                missing.append(
                    f"{destination} of {peer.name} is not routed: this node has no service address of that family"
                )
                continue
            for metric, path in path_metrics:
                if interfaces.get(path.name) is not None:
                    routes.add(
                        Route(
                            family=destination.version,
                            destination=str(destination),
                            metric=metric,
                            device=path.interface,
                            gateway=gateway(peer, path, destination.version),
                            source=str(source),
                            mss=_relayed_mss(peer, path, destination.version, limits.get(path.name, 0)),
                            mtu=limits.get(path.name, 0),
                        )
                    )
            routes.add(Route(destination.version, str(destination), UNREACHABLE_METRIC, "unreachable"))
    return WantedRoutes(frozenset(routes), tuple(missing))


def _relayed_mss(peer: Peer, path: PathConfig, family: int, limit: int) -> int:
    """Return the TCP segment size for a route that may be relayed, or 0 if no limit is needed.

    When both nodes are behind NAT, their traffic may switch to a relay at any time. Relayed packets are encapsulated
    twice, so a full-size segment would be fragmented. `limit` is the MTU of the route, or 0 if the route has none.
    """
    peer_tunnel = peer.tunnels.get(path.name)
    if path.tunnel is None or peer_tunnel is None or path.endpoint or peer_tunnel.endpoint:
        return 0
    # Subtract the IPv4, UDP and WireGuard headers, and round down because WireGuard pads to 16 bytes. Then subtract the
    # segment's own IP and TCP headers.
    packet = (path.tunnel.mtu - 60) // 16 * 16
    return 0 if 0 < limit <= packet else packet - (40 if family == 4 else 60)


def diff(wanted: Iterable[Route], actual: Iterable[Route]) -> tuple[list[Route], list[Route]]:
    """Return the routes to add and the routes to remove. `actual` must hold only vagus's own routes.

    The caller must first install the new routes in the given order, as `ip route replace` does, and then remove the old
    routes. The routes to add are sorted by rising metric, so that a working route is installed before `unreachable`.
    The routes to remove are sorted by falling metric, so that traffic moves only once.
    """
    target, installed = frozenset(wanted), frozenset(actual)
    mtus = {route: route.mtu for route in installed}
    outdated = (route for route in target if mtus.get(route) != route.mtu)
    add = sorted(outdated, key=lambda route: (route.metric, route.destination))
    replaced = {route.key for route in add}
    obsolete = [route for route in installed - target if route.key not in replaced]
    return add, sorted(obsolete, key=lambda route: (-route.metric, route.destination))
