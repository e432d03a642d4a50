"""Checks whether other rules, routes or VPNs divert a peer's traffic or a tunnel's own packets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from vagus_agent.config import Address, Config, PathConfig, Peer
from vagus_agent.diagnostics.checks.remedies import AGENT_LOG, interface_remedy
from vagus_agent.diagnostics.model import ANSWERING_STATES, HostFacts, RouteLookup, TunnelPeer, tunnel_peers_of
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.links.routes.lookup import destinations, format_destination, own_address
from vagus_protocol.messages import LinkState


def check_route_installed(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if vagus's table has no route to the peer over `path`, although the path's interface is up."""
    device = facts.devices.get(path.name)
    for address in peer.addresses:
        routed_paths = facts.routed_paths.get(str(address))
        if device is not None and device.up and routed_paths is not None and path.name not in routed_paths:
            yield Obstacle(
                "route-refused",
                f"peer {peer.name}",
                f"table {config.steering.table} has no route to {address} via {path.interface}",
                f"look for the kernel's error in {AGENT_LOG}",
            )


def check_shadowing_rules(config: Config, peer: Peer, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if another program's routing rule comes before vagus's rule and takes the peer's traffic."""
    return _shadowed(config, peer, facts, None)


def check_link_shadowing_rules(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if another program's routing rule takes the peer's traffic away from `path`.

    Only rules that come before vagus's rule count. Yield nothing if `check_diverted` already reports the problem.
    """
    if not _is_diverted(peer, path, facts):
        yield from _shadowed(config, peer, facts, path.name)


def _shadowed(config: Config, peer: Peer, facts: HostFacts, harmless_path: str | None) -> Iterator[Obstacle]:
    for destination in destinations(peer):
        label = format_destination(destination)
        lookup = facts.lookups.get(label)
        rules = facts.shadowing.get(destination.version)
        if lookup is None or lookup.table in (0, config.steering.table) or lookup.path == harmless_path:
            continue
        if not rules or not config.steering.enabled:
            continue  # vagus's own rule is missing; the routing code restores and reports it
        culprits = "; ".join(str(rule) for rule in rules)
        yield Obstacle(
            "rule-before-ours",
            f"peer {peer.name}",
            f"{label} matches a rule before ours, and goes via dev {lookup.device}, table {lookup.table}",
            f"remove that rule, or set steering.priority below it and restart vagus-agent. Earlier rules: {culprits}",
        )


def first_misrouted_address(peer: Peer, facts: HostFacts) -> Address | None:
    """Return the peer's first service address that the kernel does not route over any configured path, or None."""
    return next(
        (
            address
            for address in peer.addresses
            if str(address) in facts.lookups and not facts.lookups[str(address)].path
        ),
        None,
    )


def check_misrouted(config: Config, peer: Peer, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if vagus's routes to the peer exist, but the kernel does not use them.

    The cause is another program's rule that rejects the traffic, or another program's route that takes precedence.
    """
    for destination in destinations(peer):
        label, table = format_destination(destination), config.steering.table
        lookup, own = facts.lookups.get(label), own_address(config, destination.version)
        routed = any(
            facts.routed_paths.get(str(candidate))
            for candidate in peer.addresses
            if candidate.version == destination.version
        )
        if lookup and not lookup.path and lookup.table in (0, table) and routed and facts.address_devices.get(str(own)):
            ip = f"ip -{destination.version}"
            target = f"into {lookup.device}" if lookup.device else "nowhere"
            text = f"another program's rule or route sends {label} {target}"
            if refusing := [
                r for r in facts.shadowing.get(destination.version, ()) if lookup.error and r.action != "lookup"
            ]:
                text += f" ({'; '.join(map(str, refusing[:3]))})"
            yield Obstacle(
                "misrouted",
                f"peer {peer.name}",
                text,
                f"find it with `{ip} rule` or `{ip} route show table {table}`, and remove it",
            )


def check_link_misrouted(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the kernel ignores vagus's routes to the peer, unless `check_diverted` reports this too."""
    if not _is_diverted(peer, path, facts):
        yield from check_misrouted(config, peer, facts)


def _is_diverted(peer: Peer, path: PathConfig, facts: HostFacts) -> bool:
    return facts.agent.lost.get(peer.name) == path.name


def check_diverted(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if `path` works, but the kernel's routing loses the peer's real traffic.

    In this case, probes that are sent directly over `path` arrive, but packets that follow the kernel's route do not.
    See links/route_check.py.
    """
    if not _is_diverted(peer, path, facts):
        return
    address = first_misrouted_address(peer, facts) or peer.addresses[0]
    lookup, earlier_rules = facts.lookups.get(str(address), RouteLookup()), facts.shadowing.get(address.version, ())
    marked = {rule: device for (target, rule), device in facts.marked.items() if target == str(address)}
    remedy = f"find the route with `ip route get {address}`, and remove it or exclude {address} from the VPN"
    if lookup.error:
        device, rules = "", [rule for rule in earlier_rules if rule.action != "lookup"] or list(earlier_rules)
        cause = "the kernel has no route for it"
    elif lookup.device and lookup.path != path.name:
        device, rules = lookup.device, [rule for rule in earlier_rules if rule.table == lookup.table]
        cause = f"table {lookup.table} sends it into {device}"
    elif marked:
        device, rules = next(iter(marked.values())), list(marked)
        cause = f"a firewall mark probably sends it into {device}"
    else:
        device, rules = "", [rule for rule in earlier_rules if rule.selector and not rule.suppresses]
        cause = "a firewall or a conditional rule intercepts it"
        remedy = f"allow {address} in the VPN's kill switch or the firewall, whose rules `sudo nft list ruleset` shows"
    if rules:
        cause += f" ({'; '.join(map(str, rules[:3]))})"
        remedy = f"remove that rule, or exclude {address} from it"
        if config.steering.enabled and rules[0].priority > 1:
            remedy += f", or set steering.priority below {rules[0].priority} and restart vagus-agent"
    text = f"traffic to {peer.name} ({address}) is lost: {cause}"
    yield Obstacle("traffic-diverted", f"peer {peer.name}", text, remedy, device or "unreachable")


def check_prefix_overlap(config: Config, peer: Peer, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a peer's prefix overlaps a local network.

    vagus's routing rule takes precedence, so traffic for the local network would go to the peer.
    """
    for prefix in peer.prefixes if config.steering.enabled else ():
        for network, device in facts.lans.items():
            if network.version == prefix.version and network.overlaps(prefix):
                text = (
                    f"the prefix {prefix} of {peer.name} overlaps {network} on {device}, so traffic for that local "
                    f"network goes to {peer.name}"
                )
                yield Obstacle(
                    "prefix-overlap",
                    f"peer {peer.name}",
                    text,
                    "remove the prefix, or renumber one of the two networks",
                )


def check_endpoint_captured(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a backup tunnel's own packets travel over the overlay.

    A Tailscale exit node or subnet route can cause this. The backup then fails together with the overlay.
    """
    if tunnel := facts.tunnels.get(path.interface):
        yield from _captured_endpoints(config, path, facts, tunnel.peers)


def check_link_endpoint_captured(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the backup tunnel's own packets to `peer` travel over the overlay."""
    return _captured_endpoints(config, path, facts, tunnel_peers_of(peer, path, facts))


def _captured_endpoints(
    config: Config, path: PathConfig, facts: HostFacts, tunnel_peers: Iterable[TunnelPeer]
) -> Iterator[Obstacle]:
    primary, tunnel = config.paths[0], facts.tunnels.get(path.interface)
    if tunnel is None or tunnel.mark or path.name == primary.name:
        return
    for tunnel_peer in tunnel_peers:
        if facts.exits.get(tunnel_peer.endpoint) == primary.interface:
            yield Obstacle(
                "tunnel-captured",
                f"path {path.name}",
                f"the route to {path.interface}'s endpoint {tunnel_peer.endpoint} goes through {primary.interface}",
                interface_remedy(
                    f"sudo wg set {path.interface} fwmark {config.steering.mark:#x}", "FwMark", path, facts
                ),
            )


def check_network_captured(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if traffic to addresses in the network of `path` travels over the overlay.

    A Tailscale exit node or subnet route can cause this. A broker with an address in this network is then unreachable.
    """
    primary = config.paths[0]
    for address in peer.via.get(path.name, ()):
        if path.name != primary.name and facts.exits.get(str(address)) == primary.interface:
            yield Obstacle(
                "network-captured",
                f"path {path.name}",
                f"the route to {address}, {peer.name}'s address on {path.interface}, goes through {primary.interface}",
                "if this node uses an exit node, run `sudo tailscale set --exit-node-allow-lan-access`. "
                "Otherwise, withdraw the subnet route that covers this address",
            )
            return


def check_behind_vpn(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the link is down, and a VPN captures the probes or the tunnel's own packets.

    If any peer answers over `path`, the VPN is not the cause, and nothing is reported.
    """
    alive = any(link.path == path.name and link.state in ANSWERING_STATES for link in facts.agent.links)
    if alive or facts.agent.link(peer, path).state is not LinkState.DOWN:
        return
    subject = f"path {path.name}"
    for tunnel_peer in tunnel_peers_of(peer, path, facts):
        if device := facts.vpn_exits.get(tunnel_peer.endpoint):
            text = f"the packets of {path.interface} to {tunnel_peer.endpoint} go through the full-tunnel VPN {device}"
            yield Obstacle("behind-vpn", subject, text, f"check that {device} works, or exclude that address from it")
            return
    for (address, rule), device in facts.marked.items():
        if not facts.answering and address in map(str, peer.addresses):
            text = f"a firewall mark may send packets to {address} into {device} ({rule})"
            yield Obstacle(
                "behind-vpn",
                subject,
                text,
                f"do not mark these packets, or set steering.priority below {rule.priority} and restart vagus-agent",
            )
            return
