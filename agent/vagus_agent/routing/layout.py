"""Computes the routes and rules that this node should have, and the steps to get there from the installed ones.

vagus uses one routing table and one rule per address family. All routes carry vagus's protocol number and use this
node's service address as their source. For each peer and family, the table has:

    metric 10          the override: the assigned path, only while it is not the peer's primary path
    metric 100         the primary path
    metric 500, 600 …  the other paths, which the kernel falls back to when an interface disappears
    metric 9999        unreachable, so that traffic never leaks to the default route

A peer's prefixes get the same routes. `diff` never removes a route before its replacement is installed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network
from typing import Final

from vagus_agent.config import Address, Config, Network, PathConfig, Peer, SteeringConfig
from vagus_agent.kernel.entries import KEEP_OUT_PRIORITY, Route, Rule
from vagus_agent.overlay.mtu import route_mtus

OVERRIDE_METRIC: Final = 10
PRIMARY_METRIC: Final = 100
FALLBACK_METRIC: Final = 500
FALLBACK_STEP: Final = 100
UNREACHABLE_METRIC: Final = 9999
MAIN_TABLE, LOCAL_TABLE = 254, 255
# Documentation addresses, used only for route lookups and never contacted. Only a default route matches them.
_INTERNET_ADDRESSES: Final = {4: ("203.0.113.201", "198.51.100.201"), 6: ("2001:db8:ffff::1", "3fff::1")}


@dataclass(frozen=True, slots=True)
class WantedRoutes:
    """The routes that should be installed. `missing` explains each route that cannot be installed now."""

    routes: frozenset[Route]
    missing: tuple[str, ...] = ()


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


def covers(route: Route, destination: Network) -> bool:
    """Return whether `route` matches any address in `destination`."""
    network = ip_network(route.destination)
    return network.version == destination.version and network.overlaps(destination)


def format_destination(destination: Network) -> str:
    """Format a destination for display, omitting the prefix length of a single address."""
    return str(destination.network_address if destination.num_addresses == 1 else destination)


def gateway(peer: Peer, path: PathConfig, family: int) -> str | None:
    """Return the peer's configured address of `family` in the network of `path`, or None."""
    return next((str(address) for address in peer.via.get(path.name, ()) if address.version == family), None)


def path_of(config: Config, peer: Peer, family: int, device: str | None, via: str | None) -> str:
    """Return the name of the path to `peer` that uses `device` and the gateway `via`, or "" if there is none."""
    for path in config.paths_to(peer):
        if path.interface == device and gateway(peer, path, family) == via:
            return path.name
    return ""


def wanted_routes(config: Config, interfaces: Mapping[str, int | None], overrides: Mapping[str, str]) -> WantedRoutes:
    """Return the routes that should exist for all peers.

    `interfaces` maps each path to its interface index, or to None while the interface is missing or down. `overrides`
    maps peers to their assigned paths. A peer that is not listed, or is assigned its primary path, gets no override
    route.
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
                missing.append(f"no {label} {path.name} to {peer.name}: interface {path.interface} is missing or down")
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

    Two nodes behind NAT may be relayed at any time. Their packets are then encapsulated twice, and full-size segments
    would be fragmented.
    """
    peer_tunnel = peer.tunnels.get(path.name)
    if path.tunnel is None or peer_tunnel is None or path.endpoint or peer_tunnel.endpoint:
        return 0
    # Subtract the IPv4, UDP and WireGuard headers, and round down because WireGuard pads to 16 bytes. Then subtract the
    # segment's own IP and TCP headers.
    packet = (path.tunnel.mtu - 60) // 16 * 16
    return 0 if 0 < limit <= packet else packet - (40 if family == 4 else 60)


def wanted_rules(config: Config, families: Iterable[int]) -> frozenset[Rule]:
    """Return one rule for each address family that the kernel supports and this node has a service address for."""
    return frozenset(own_rule(config.steering, family) for family in families if own_address(config, family))


def own_rule(steering: SteeringConfig, family: int) -> Rule:
    return Rule(
        family=family,
        priority=steering.priority,
        table=steering.table,
        mark=steering.mark,
        mask=steering.mask,
        inverted=True,
        protocol=steering.protocol,
    )


def internet_address(config: Config, family: int) -> str | None:
    """Return an address that represents the internet in a route lookup, or None if a peer's prefixes cover it."""
    prefixes = [prefix for peer in config.peers for prefix in peer.prefixes]
    return next(
        (
            address
            for address in _INTERNET_ADDRESSES[family]
            if not any(ip_address(address) in network for network in prefixes)
        ),
        None,
    )


def rules_ahead_of_vpn(own: Rule, others: Iterable[Rule], internet_table: int) -> frozenset[Rule]:
    """Return copies of vagus's rules, placed just before the rules of a full-tunnel VPN.

    The rules that keep Tailscale's packets out of a network are copied too. `others` are other programs' rules of the
    same family. `internet_table` is the table in which the kernel finds the route to `internet_address`. Another
    program's rule for specific destinations is a deliberate choice, and keeps its precedence.

    The copies are removed when the VPN stops. wg-quick inserts its rules before all existing ones, so otherwise each
    reconnect would push its priorities and vagus's closer to 0.
    """
    early = [rule for rule in others if rule.priority <= max(own.priority, KEEP_OUT_PRIORITY)]
    vpn = [rule for rule in early if rule.action == "lookup" and rule.table == internet_table and _catches_all(rule)]
    if not vpn:
        return frozenset()
    first = min(rule.priority for rule in early if rule in vpn or rule.suppresses)
    # Never use priority 0. Every rule added later without a priority would also get 0, in the reverse of its intended
    # order.
    if first <= 1:
        return frozenset()
    keep_out = [r for r in early if r.priority == KEEP_OUT_PRIORITY and r.action == "prohibit" and r.destination]
    return frozenset(
        replace(rule, priority=min(first - 1, KEEP_OUT_PRIORITY - 1), protocol=own.protocol)
        for rule in (own, *keep_out)
        if rule.priority >= first
    )


def _catches_all(rule: Rule) -> bool:
    # Decide whether the rule matches all internet traffic. Every lookup ends in the main table anyway, so an internet
    # route from that table says nothing about this rule. A rule for the main table therefore counts only if it has no
    # conditions at all.
    conditional = rule.selector if rule.table == MAIN_TABLE else rule.destination and not rule.inverted
    return not conditional and (not rule.mark or rule.inverted)


def diff(wanted: Iterable[Route], actual: Iterable[Route]) -> tuple[list[Route], list[Route]]:
    """Return the routes to add and the routes to remove. Apply all adds in order as replaces, then all removes.

    `actual` must hold only vagus's own routes. Adds are sorted by rising metric, so that a working route is installed
    before `unreachable`. Removes are sorted by falling metric, so that traffic moves only once.
    """
    target, installed = frozenset(wanted), frozenset(actual)
    mtus = {route: route.mtu for route in installed}
    outdated = (route for route in target if mtus.get(route) != route.mtu)
    add = sorted(outdated, key=lambda route: (route.metric, route.destination))
    replaced = {route.key for route in add}
    obsolete = [route for route in installed - target if route.key not in replaced]
    return add, sorted(obsolete, key=lambda route: (-route.metric, route.destination))
