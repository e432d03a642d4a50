"""The table of obstacle checks. Both the running agent and `vagus-agent doctor` run these checks.

To add a check:

- Write a function that yields obstacles.
- Add a row to `CHECKS`.
- Explain the obstacle's code in docs/reference/meanings.toml, and run scripts/update-reference.

If the row has the topic "traffic", the doctor reports its obstacles as problems, and doctor.py needs no change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Literal, NamedTuple

from vagus_agent.config import Config, PathConfig, Peer
from vagus_agent.diagnostics.checks import host, routes, tailscale, wireguard
from vagus_agent.diagnostics.model import HostFacts
from vagus_agent.links.obstacle import Obstacle

# The doctor groups the checks by these topics. Each topic has its own severity and its own success message.
Topic = Literal[
    "traffic",
    "interface",
    "tailscale",
    "cgnat",
    "reverse path",
    "managed peers",
    "allowed ips",
    "captured endpoint",
    "captured network",
    "moved endpoint",
    "shared path",
    "routing",
]


class FailoverCheck(NamedTuple):
    """One row of `CHECKS`. Its functions examine a path, a peer, or a link (one path to one peer).

    A row may have a `link` function in addition to a `path` or `peer` function. The `link` function yields only the
    obstacles that affect one link. The running agent then calls only the `link` function.

    `topic` is None if the doctor skips the row, because the doctor has its own stricter check.
    """

    topic: Topic | None
    path: Callable[[Config, PathConfig, HostFacts], Iterable[Obstacle]] | None = None
    peer: Callable[[Config, Peer, HostFacts], Iterable[Obstacle]] | None = None
    link: Callable[[Config, Peer, PathConfig, HostFacts], Iterable[Obstacle]] | None = None


# The agent reports obstacles in this order, so the most likely cause comes first.
CHECKS: Final = (
    FailoverCheck("traffic", link=routes.check_diverted),
    FailoverCheck("interface", path=host.check_interface),
    FailoverCheck("tailscale", path=tailscale.check_tailscale),
    FailoverCheck(None, path=host.check_service_addresses),
    FailoverCheck("cgnat", link=tailscale.check_cgnat),
    FailoverCheck("reverse path", link=host.check_reverse_path),
    FailoverCheck("managed peers", path=wireguard.check_faults, link=wireguard.check_link_faults),
    FailoverCheck("allowed ips", link=wireguard.check_allowed_ips),
    FailoverCheck("captured endpoint", path=routes.check_endpoint_captured, link=routes.check_link_endpoint_captured),
    FailoverCheck("captured network", link=routes.check_network_captured),
    FailoverCheck("traffic", link=routes.check_behind_vpn),
    FailoverCheck("moved endpoint", link=wireguard.check_endpoint_moved),
    FailoverCheck("managed peers", link=wireguard.check_peer_unreachable),
    FailoverCheck("shared path", link=tailscale.check_shared_path),
    FailoverCheck("interface", path=host.check_mtu),
    FailoverCheck("interface", path=host.check_network_overlap),
    FailoverCheck("routing", peer=routes.check_shadowing_rules, link=routes.check_link_shadowing_rules),
    FailoverCheck("routing", peer=routes.check_misrouted, link=routes.check_link_misrouted),
    FailoverCheck("traffic", peer=routes.check_prefix_overlap),
    FailoverCheck("traffic", peer=host.check_ipv6),
    FailoverCheck(None, path=host.check_conntrack),
    FailoverCheck(None, link=routes.check_route_installed),
)


def find_for_link(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> list[Obstacle]:
    """Run every check, and return the obstacles that keep `path` from carrying traffic to `peer`."""
    found: list[Obstacle] = []
    for check in CHECKS:
        if check.link:
            found += check.link(config, peer, path, facts)
        elif check.path:
            found += check.path(config, path, facts)
        elif check.peer:
            found += check.peer(config, peer, facts)
    return found


def check_path(topic: Topic, config: Config, path: PathConfig, facts: HostFacts) -> list[Obstacle]:
    """Run the checks in `topic` that examine a path, and return the obstacles that they find."""
    return [found for row in CHECKS if row.topic == topic and row.path for found in row.path(config, path, facts)]


def check_peer(topic: Topic, config: Config, peer: Peer, facts: HostFacts) -> list[Obstacle]:
    """Run the checks in `topic` that examine a peer, and return the obstacles that they find."""
    return [found for row in CHECKS if row.topic == topic and row.peer for found in row.peer(config, peer, facts)]


def check_link(topic: Topic, config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> list[Obstacle]:
    """Run the checks in `topic` that examine a link, and return the obstacles that they find."""
    return [found for row in CHECKS if row.topic == topic and row.link for found in row.link(config, peer, path, facts)]
