"""Decides which packets the backup admits, from the tailnet's access rules and the node's settings.

The tailnet's rules do not mention backup addresses. A backup address therefore counts as another name for its node: it
has the rights of the node's other addresses of the same IP version, as a source and as a destination.

The source address identifies the sender, because WireGuard accepts only a peer's own addresses from each peer.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_agent.base.settings.paths import is_enforcing, managed_paths
from vagus_agent.config import Address, Config, Network, PathConfig, Peer
from vagus_agent.overlay.access_state import _reach_everything
from vagus_agent.overlay.policy import (
    ALL_PORTS,
    EVERYWHERE,
    ICMP,
    ICMPV6,
    SCTP,
    TCP,
    UDP,
    AccessRule,
    PortRange,
    TailnetPolicy,
    overlaps,
)
from vagus_protocol.upgrades import DEFAULT_PORT as UPGRADE_PORT

PROTOCOLS_WITH_PORTS: Final = (TCP, UDP, SCTP)


class Grant(NamedTuple):
    """Permission to send packets of one protocol to a network. `ports` is sorted, and its ranges do not overlap."""

    destination: Network
    protocol: int
    ports: tuple[PortRange, ...]


class AccessPlan(NamedTuple):
    # The interfaces on which incoming packets are filtered.
    tunnels: tuple[str, ...]
    # Tailscale's interface. A request that leaves there may get its reply through a tunnel.
    overlay: str
    # Packets for any other destination are dropped, even if they look like replies.
    local: tuple[Network, ...]
    # vagus' own ports, which are open to every peer.
    own_ports: tuple[Grant, ...]
    # What each source may reach. Sources can overlap, and then have the grants of all their entries.
    sources: tuple[tuple[Network, tuple[Grant, ...]], ...]
    shields_up: bool
    # The addresses and networks of the peers that the tailnet has locked out. They have only `own_ports`, and no
    # replies except those from `server_ports`, on which a peer may run the broker.
    locked_out: tuple[Network, ...] = ()
    server_ports: tuple[int, ...] = ()
    # False if the policy allows everything, so that only `locked_out` is filtered.
    has_rules: bool = True


def plan_access(config: Config, policy: TailnetPolicy | None, locked_out: Collection[str] = ()) -> AccessPlan | None:
    """Return what the tunnels admit, or None if they need no filter.

    `policy` is None if the node has never had rules. Tailscale's default policy allows everything, and needs no filter
    unless a peer is `locked_out`.
    """
    if not is_enforcing(config):
        return None
    admitted = replace(config, peers=tuple(peer for peer in config.peers if peer.name not in locked_out))
    has_rules = policy is None or not _allows_everything(admitted, policy)
    if not has_rules and not locked_out:
        return None
    assert config.tailscale is not None
    policy = policy or TailnetPolicy(rules=(), addresses=())
    paths = managed_paths(config)
    aliases = [address for path in paths for address in _tunnel_addresses(path)]
    own = [*map(ip_network, (*config.addresses, *aliases)), *policy.local_networks]
    return AccessPlan(
        tunnels=tuple(path.interface for path in paths),
        overlay=next(path.interface for path in config.paths if path.name == config.tailscale.path),
        local=tuple(dict.fromkeys(own)),
        own_ports=_merge(_own_ports(config, paths)),
        sources=tuple(_sources(admitted, policy, aliases)) if has_rules else (),
        shields_up=policy.shields_up,
        locked_out=tuple(_locked_networks(config, locked_out)),
        server_ports=tuple(sorted({UPGRADE_PORT, *(broker.port for broker in config.mqtt.brokers)})),
        has_rules=has_rules,
    )


def networks_of(config: Config, peer: Peer) -> list[Network]:
    """Return the sources from which the peer can send through a tunnel."""
    aliases = (address for path in managed_paths(config) for address in peer.via.get(path.name, ()))
    return [*map(ip_network, (*peer.addresses, *aliases)), *peer.prefixes]


def _locked_networks(config: Config, locked_out: Collection[str]) -> list[Network]:
    networks = [each for peer in config.peers if peer.name in locked_out for each in networks_of(config, peer)]
    others = (each for peer in config.peers if peer.name not in locked_out for each in networks_of(config, peer))
    # A subnet behind a locked-out peer can contain another peer, whose packets WireGuard tells apart.
    for other in others if networks else ():
        networks = [part for network in networks for part in _without(network, other)]
    return networks


def _without(network: Network, inner: Network) -> Iterable[Network]:
    is_inside = inner.prefixlen > network.prefixlen and inner.network_address in network
    return network.address_exclude(inner) if is_inside else (network,)  # type: ignore[arg-type]


def _allows_everything(config: Config, policy: TailnetPolicy) -> bool:
    has_wildcard = any((network, ALL_PORTS) in rule.targets for rule in policy.rules for network in EVERYWHERE)
    return has_wildcard and _reach_everything(config, policy, [*map(ip_network, EVERYWHERE)])


def _sources(
    config: Config, policy: TailnetPolicy, aliases: list[Address]
) -> Iterator[tuple[Network, tuple[Grant, ...]]]:
    names = [
        address for address in (*config.addresses, *map(ip_address, policy.addresses)) if _is_local(policy, address)
    ]
    # A service address that Tailscale has stopped delivering is another name for this node too.
    aliases = [*aliases, *(address for address in config.addresses if address not in names)]
    grants_of = {rule: [*_grants(rule, policy, names, aliases)] for rule in policy.rules}
    by_source: defaultdict[Network, list[Grant]] = defaultdict(list)
    for peer in config.peers:
        for source, rule in _rules_of_peer(config, policy, peer):
            by_source[source] += (grant for grant in grants_of[rule] if grant.destination.version == source.version)
    return ((source, _merge(grants)) for source, grants in by_source.items() if grants)


def _is_local(policy: TailnetPolicy, address: Address) -> bool:
    return any(address in network for network in policy.local_networks)


def _rules_of_peer(config: Config, policy: TailnetPolicy, peer: Peer) -> Iterator[tuple[Network, AccessRule]]:
    """Yield each source from which the peer can send through a tunnel, with each rule that applies to that source."""
    for source in (*map(ip_network, peer.addresses), *peer.prefixes):
        yield from policy.rules_for(source)
    devices = filter(None, map(policy.device_at, peer.addresses))
    names = dict.fromkeys([*peer.addresses, *(ip_address(text) for device in devices for text in device.addresses)])
    for alias in (address for path in managed_paths(config) for address in peer.via.get(path.name, ())):
        for name in (name for name in names if name.version == alias.version):
            yield from ((ip_network(alias), rule) for _, rule in policy.rules_for(ip_network(name)))


def _grants(rule: AccessRule, policy: TailnetPolicy, names: list[Address], aliases: list[Address]) -> Iterator[Grant]:
    """Yield what `rule` lets its sources reach. `names` are the node's addresses that `aliases` stand for."""
    for target, ports in rule.target_networks:
        destinations = [*overlaps(target, policy.local_networks)]
        if any(name in target for name in names):
            destinations += (ip_network(alias) for alias in aliases if alias.version == target.version)
        for destination in destinations:
            # As in Tailscale, a rule for any port or protocol also allows ping.
            yield Grant(destination, ICMP if destination.version == 4 else ICMPV6, (ALL_PORTS,))
            for protocol in set(rule.protocols) - {ICMP, ICMPV6}:
                if ports.first <= ports.last and (protocol in PROTOCOLS_WITH_PORTS or ports == ALL_PORTS):
                    yield Grant(destination, protocol, (ports,))


def _own_ports(config: Config, paths: list[PathConfig]) -> Iterator[Grant]:
    def grants(addresses: Iterable[Address], protocol: int, *ports: int) -> Iterator[Grant]:
        ranges = tuple(PortRange(port, port) for port in ports)
        return (Grant(ip_network(address), protocol, ranges) for address in addresses)

    yield from grants(config.addresses, UDP, config.probe.port)
    broker_ports = [broker.port for broker in config.mqtt.brokers if _is_this_node(config, broker.host)]
    for path in paths:
        assert path.tunnel is not None
        # A relay delivers a peer's WireGuard packets through the tunnel itself.
        yield from grants(path.tunnel.addresses, UDP, config.probe.port, path.tunnel.port)
        if broker_ports:
            yield from grants(path.tunnel.addresses, TCP, *broker_ports, UPGRADE_PORT)


def _is_this_node(config: Config, host: str) -> bool:
    own = [*config.addresses, *(address for path in config.paths for address in _tunnel_addresses(path))]
    with suppress(ValueError):
        return ip_address(host).is_loopback or ip_address(host) in own
    return host == "localhost"


def _tunnel_addresses(path: PathConfig) -> tuple[Address, ...]:
    return path.tunnel.addresses if path.tunnel is not None else ()


def _merge(grants: Iterable[Grant]) -> tuple[Grant, ...]:
    """Return one grant for each destination and protocol, in a fixed order."""
    ranges: defaultdict[tuple[Network, int], list[PortRange]] = defaultdict(list)
    for grant in grants:
        ranges[grant.destination, grant.protocol] += grant.ports
    merged = (Grant(*key, _join(ports)) for key, ports in ranges.items())
    return tuple(sorted(merged, key=lambda grant: (grant.destination.version, *grant)))


def _join(ranges: Iterable[PortRange]) -> tuple[PortRange, ...]:
    joined: list[PortRange] = []
    for ports in sorted(ranges):
        if joined and ports.first <= joined[-1].last + 1:
            joined[-1] = PortRange(joined[-1].first, max(joined[-1].last, ports.last))
        else:
            joined.append(ports)
    return tuple(joined)
