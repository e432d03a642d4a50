"""Finds the peers whose probes this node's access rules refuse.

Tailscale still admits such a probe as a reply, because this node sends its own probes between the same two ports. But
it remembers only the last 512 UDP flows, so a busy node can forget the flow between two rare probes. The peer then
misses a probe, and alerts this node over the backup. This node's next probe opens the flow again.
"""

from __future__ import annotations

from vagus_agent.config import Address, Config, Peer
from vagus_agent.overlay.policy import UDP, TailnetPolicy


def refused_links(config: Config, policy: TailnetPolicy | None) -> frozenset[tuple[str, str]]:
    """Return the (peer, path) of each Tailscale link on which no rule admits the peer's probes."""
    if policy is None or config.tailscale is None:
        return frozenset()
    return frozenset((peer.name, config.tailscale.path) for peer in config.peers if _is_refused(config, policy, peer))


def _is_refused(config: Config, policy: TailnetPolicy, peer: Peer) -> bool:
    # The peer sends its probes to this node's first address of an IP version that both nodes have.
    routes = ((source, own) for own in config.addresses for source in peer.addresses if source.version == own.version)
    route = next(routes, None)
    return route is not None and _is_carried(policy, route[1]) and not policy.admits(*route, UDP, config.probe.port)


def _is_carried(policy: TailnetPolicy, address: Address) -> bool:
    """Return whether Tailscale delivers packets for `address` at all. If not, no rule would help."""
    return any(address in network for network in policy.local_networks)
