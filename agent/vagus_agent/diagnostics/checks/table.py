"""Lists the checks."""

from __future__ import annotations

from vagus_agent.config import Config, PathConfig, Peer
from vagus_agent.diagnostics.checks.host import (
    check_conntrack,
    check_interface,
    check_ipv6,
    check_mtu,
    check_reverse_path,
    check_service_addresses,
)
from vagus_agent.diagnostics.checks.routes import (
    check_behind_vpn,
    check_diverted,
    check_endpoint_captured,
    check_misrouted,
    check_network_captured,
    check_prefix_overlap,
    check_route_installed,
    check_shadowing_rules,
)
from vagus_agent.diagnostics.checks.tailscale import (
    check_cgnat,
    check_key_expiry,
    check_shared_path,
    check_tailscale,
)
from vagus_agent.diagnostics.checks.wireguard import (
    check_allowed_ips,
    check_endpoint_moved,
    check_peer_unreachable,
    check_wireguard_faults,
)
from vagus_agent.diagnostics.model import (
    HostFacts,
    tunnel_peers_of,
)
from vagus_agent.links.obstacle import Obstacle


def find_for_link(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> list[Obstacle]:
    """Return the obstacles that keep `path` from carrying traffic to `peer`, the most likely first."""
    lost = [*check_diverted(config, peer, path, facts)]
    return [
        *lost,
        *check_interface(path, facts),
        *check_tailscale(config, path, facts),
        *check_key_expiry(config, path, facts),
        *check_service_addresses(config, path, facts),
        *check_cgnat(config, peer, path, facts),
        *check_reverse_path(peer, path, facts),
        *check_wireguard_faults(config, path, facts, peer),
        *check_allowed_ips(config, peer, path, facts),
        *check_endpoint_captured(config, path, facts, tunnel_peers_of(peer, path, facts)),
        *check_network_captured(config, peer, path, facts),
        *check_behind_vpn(peer, path, facts),
        *check_endpoint_moved(peer, path, facts),
        *check_peer_unreachable(config, peer, path, facts),
        *check_shared_path(config, peer, path, facts),
        *check_mtu(config, path, facts),
        *(() if lost else check_shadowing_rules(config, peer, facts, path)),
        *(() if lost else check_misrouted(config, peer, facts)),
        *check_prefix_overlap(config, peer, facts),
        *check_ipv6(config, peer, facts),
        *(() if path == config.paths[0] else check_conntrack(facts.conntrack_error)),
        *check_route_installed(config, peer, path, facts),
    ]
