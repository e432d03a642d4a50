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
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network
from typing import Final

from vagus_agent.config import Address, Config, Network, PathConfig, Peer, SteeringConfig
from vagus_agent.kernel.entries import KEEP_OUT_PRIORITY, Route, Rule
from vagus_agent.overlay.mtu import route_mtus
from vagus_protocol.path_names import path_label

OVERRIDE_METRIC: Final = 10
PRIMARY_METRIC: Final = 100
FALLBACK_METRIC: Final = 500
FALLBACK_STEP: Final = 100
UNREACHABLE_METRIC: Final = 9999
MAIN_TABLE, LOCAL_TABLE = 254, 255
# These addresses stand for the internet in route lookups, and are never contacted. They are reserved for documentation,
# so normally only a default route matches them.
_INTERNET_ADDRESSES: Final = {4: ("203.0.113.201", "198.51.100.201"), 6: ("2001:db8:ffff::1", "3fff::1")}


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
    """Return the peer's address on `path` for the IP version `family`, or None if no such address is configured."""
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


def wanted_rules(config: Config, families: Iterable[int]) -> frozenset[Rule]:
    """Return one rule for each of `families`, except the families in which this node has no service address."""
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
    """Return an address that stands for the internet in a route lookup.

    Return None if every candidate address lies inside the prefixes of the peers.
    """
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
    """Return copies of vagus's rules, with a priority just before the rules of a full-tunnel VPN.

    A full-tunnel VPN adds a rule that captures all traffic, including the traffic to the peers. The copies let vagus
    route first. The rules that keep Tailscale's packets out of a network are copied too. vagus does not try to get
    ahead of a rule for specific destinations, because somebody added such a rule on purpose.

    `others` are the rules of other programs in the same address family. `internet_table` is the table in which the
    kernel finds the route to `internet_address`.

    When the VPN stops, the result is empty, so the copies are removed. The removal matters because wg-quick inserts its
    rules before all existing rules. If the copies stayed, each reconnect would push the priorities of both programs
    closer to 0.
    """
    early = [rule for rule in others if rule.priority <= max(own.priority, KEEP_OUT_PRIORITY)]
    vpn = [rule for rule in early if rule.action == "lookup" and rule.table == internet_table and _catches_all(rule)]
    if not vpn:
        return frozenset()
    first = min(rule.priority for rule in early if rule in vpn or rule.suppresses)
    # Never give one of our rules priority 0. Every rule that is later added without a priority would also get 0. Those
    # later rules would then run in the reverse of their intended order.
    if first <= 1:
        return frozenset()
    keep_out = [r for r in early if r.priority == KEEP_OUT_PRIORITY and r.action == "prohibit" and r.destination]
    return frozenset(
        replace(rule, priority=min(first - 1, KEEP_OUT_PRIORITY - 1), protocol=own.protocol)
        for rule in (own, *keep_out)
        if rule.priority >= first
    )


def _catches_all(rule: Rule) -> bool:
    # Decide whether the rule matches all internet traffic. The main table is a special case, because a lookup that
    # matches no other rule also ends there. An internet route in the main table therefore does not prove that this rule
    # matched. So a rule for the main table counts only if the rule has no conditions.
    conditional = rule.selector if rule.table == MAIN_TABLE else rule.destination and not rule.inverted
    return not conditional and (not rule.mark or rule.inverted)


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
