"""Decides whether the tailnet's access rules hold on the backup."""

from __future__ import annotations

from ipaddress import ip_network

from vagus_agent.base.settings.paths import is_enforcing, managed_paths
from vagus_agent.config import Config, Network
from vagus_agent.overlay.policy import ALL_PORTS, TCP, UDP, PortRange, TailnetPolicy, overlaps
from vagus_protocol.messages import AccessState


def unmanaged_paths(config: Config, state: AccessState) -> tuple[str, ...]:
    """Return the names of the backups over which peers can bypass the rules, whatever the settings say."""
    if config.tailscale is None or state in (AccessState.UNRESTRICTED, AccessState.UNKNOWN):
        return ()
    return tuple(path.name for path in config.paths if path.tunnel is None and path.name != config.tailscale.path)


def access_state(config: Config, policy: TailnetPolicy | None) -> AccessState:
    """Return whether the rules hold on the backup, provided that the kernel accepts the plan."""
    if policy is None:
        return AccessState.NO_RULES if is_enforcing(config) else AccessState.UNKNOWN
    if _reach_everything(config, policy, policy.local_networks):
        return AccessState.UNRESTRICTED
    if not managed_paths(config):
        return AccessState.UNMANAGED
    return AccessState.ENFORCED if is_enforcing(config) else AccessState.NOT_ENFORCED


def _reach_everything(config: Config, policy: TailnetPolicy, networks: list[Network]) -> bool:
    """Return whether every peer, and every network behind one, may reach every TCP and UDP port in `networks`."""

    def is_open(source: Network, destination: Network, protocol: int) -> bool:
        return any(
            protocol in rule.protocols and _is_every_port(ports) and destination in overlaps(destination, [target])
            for part, rule in policy.rules_for(source)
            if part == source
            for target, ports in rule.target_networks
        )

    return not policy.shields_up and all(
        is_open(source, destination, protocol)
        for peer in config.peers
        for source in (*map(ip_network, peer.addresses), *peer.prefixes)
        for destination in networks
        if destination.version == source.version
        for protocol in (TCP, UDP)
    )


def _is_every_port(ports: PortRange) -> bool:
    # No program can use port 0.
    return ports.first <= 1 and ports.last == ALL_PORTS.last
