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
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network
from typing import Final, Literal

from vagus_agent.config import Address, Config, Network, PathConfig, Peer, SteeringConfig

OVERRIDE_METRIC: Final = 10
PRIMARY_METRIC: Final = 100
FALLBACK_METRIC: Final = 500
FALLBACK_STEP: Final = 100
UNREACHABLE_METRIC: Final = 9999
# The priority of the rule that keeps Tailscale's own packets out of the backup. It comes after vagus's main rule and
# before Tailscale's rules (5200 to 5299).
KEEP_OUT_PRIORITY: Final = 5190
MAIN_TABLE, LOCAL_TABLE = 254, 255
# The MTU of tailscale0 in bytes, which is also the smallest that IPv6 allows.
TAILSCALE_MTU: Final = 1280
# Documentation addresses, used only for route lookups and never contacted. Only a default route matches them.
_INTERNET_ADDRESSES: Final = {4: ("203.0.113.201", "198.51.100.201"), 6: ("2001:db8:ffff::1", "3fff::1")}

RouteKind = Literal["unicast", "unreachable", "other"]

# The owners of route protocol numbers, from linux/rtnetlink.h and iproute2's rt_protos.
_PROTOCOL_OWNERS: Final = {
    2: "kernel",
    3: "boot",
    4: "static",
    11: "zebra",
    12: "bird",
    16: "dhcp",
    18: "keepalived",
    42: "babel",
    84: "ovn",
    186: "bgp",
    188: "ospf",
}


@dataclass(frozen=True, slots=True)
class Route:
    """A route in vagus's table. `destination` is a canonical prefix such as "10.99.0.2/32", and `family` is 4 or 6."""

    family: int
    destination: str
    metric: int
    kind: RouteKind = "unicast"
    device: str | None = None
    gateway: str | None = None
    source: str | None = None
    # The TCP segment size to advertise, or 0 for the default. It is only a hint, so a route without it does not count
    # as drift.
    mss: int = field(default=0, compare=False)
    # The route's MTU in bytes, or 0 for the interface's MTU. A different MTU does not count as drift, but `diff`
    # corrects it.
    mtu: int = field(default=0, compare=False)

    @property
    def key(self) -> tuple[str, int]:
        """Return the key that identifies a route within its table. A replace overwrites the route with the same key."""
        return self.destination, self.metric

    def __str__(self) -> str:
        target = f"unreachable {self.destination}" if self.kind == "unreachable" else self.destination
        via = f" via {self.gateway}" if self.gateway else ""
        device = f" dev {self.device}" if self.device else ""
        return f"{target}{via}{device} metric {self.metric}"


@dataclass(frozen=True, slots=True)
class Rule:
    """A routing policy rule. `selector` is the text of any condition besides the mark; vagus's own rule has none."""

    family: int
    priority: int
    table: int
    mark: int = 0
    mask: int = 0
    inverted: bool = False
    protocol: int = 0
    selector: str = ""
    action: str = "lookup"
    # Parts of the selector: its `to`, its `ipproto`, and whether it has `suppress_prefixlength`.
    destination: str = field(default="", compare=False)
    ip_protocol: int = field(default=0, compare=False)
    suppresses: bool = field(default=False, compare=False)

    @property
    def owner(self) -> str:
        """Describe the rule's owner by its protocol number.

        For example, "protocol 4, static" means systemd-networkd or an operator.
        """
        name = _PROTOCOL_OWNERS.get(self.protocol)
        return f"protocol {self.protocol}, {name}" if name else f"protocol {self.protocol}"

    def __str__(self) -> str:
        mark = f" fwmark {self.mark:#x}/{self.mask:#x}" if self.mask else ""
        selector = f" {self.selector}" if self.selector else ""
        target = f"lookup {self.table}" if self.action == "lookup" else self.action
        inverted = "not " if self.inverted else ""
        return f"IPv{self.family} rule {self.priority}: {inverted}from all{selector}{mark} {target}"


@dataclass(frozen=True, slots=True)
class StrayRoute:
    """A route with vagus's protocol number outside vagus's table, left over from an earlier configuration."""

    table: int
    route: Route

    def __str__(self) -> str:
        return f"{self.route} table {self.table}"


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


def route_mtus(config: Config) -> dict[str, int]:
    """Return the route MTU of each path that has one.

    A standby for Tailscale never needs to carry larger packets than Tailscale does. Limiting it to that size leaves
    room for the tunnel's headers on PPPoE, DS-Lite and LTE lines, without any need for ICMP.
    """
    tailscale = config.tailscale.path if config.tailscale is not None else ""
    for index, path in enumerate(config.paths if config.steering.enabled else ()):
        if path.name == tailscale or path.interface.startswith("tailscale"):
            return {standby.name: TAILSCALE_MTU for standby in config.paths[index + 1 :]}
    return {}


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
    """Return copies of vagus's rule and the keep-out rules, placed just before the rules of a full-tunnel VPN.

    `others` are other programs' rules of the same family. `internet_table` is the table that resolves the
    `internet_address` address. A rule for specific destinations is a deliberate choice, and keeps its precedence.

    wg-quick inserts its rules before the first rule that it finds. The copies are removed when the VPN stops, so a
    reconnect finds the same rules as the first start and the priorities do not keep dropping.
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
    # Lookups reach the main table in the end anyway, so an answer from it does not show that the rule's condition
    # matched.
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
