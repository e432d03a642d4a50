"""Leaves the traffic of a new Tailscale address to Tailscale.

After a new login, Tailscale may give a node another address than the one that the fleet knows. vagus routes by
destination, so it would send the new address's replies into the backup, where no peer accepts that source.

Many UDP servers let the route choose the source of their replies. Clients of the new address would discard a reply
from the old one, so UDP uses the old address only if a program asks for it. New TCP connections keep the old address,
because etcd refuses a member whose address is not in its certificate.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from typing import Final

from vagus_agent.base.kernel.entries import Rule
from vagus_agent.base.kernel.routes import Kernel
from vagus_agent.config import Config, Network, SteeringConfig
from vagus_agent.links.routes.lookup import own_address
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_protocol.tailscale import TAILSCALE_RANGES

# Tailscale always has a route to its own DNS server. Looking it up shows Tailscale's table and this node's address.
_TAILSCALE_DNS: Final = {4: "100.100.100.100", 6: "fd7a:115c:a1e0::53"}


async def rules_for_new_address(kernel: Kernel, config: Config) -> frozenset[Rule]:
    """Return the extra routing rules that this node needs if its Tailscale address has changed, or else none."""
    if config.tailscale is None or not config.steering.enabled:
        return frozenset()
    interface = next(path.interface for path in config.paths if path.name == config.tailscale.path)
    rules: set[Rule] = set()
    for family in kernel.families:
        own = own_address(config, family)
        if own is None or not in_tailscale_range(ip_network(own)):
            continue
        route = await kernel.lookup(_TAILSCALE_DNS[family])
        if route.device != interface or route.source is None or ip_address(route.source) in config.addresses:
            continue
        if in_tailscale_range(new := ip_network(route.source)):
            rules.update(_rules(config.steering, ip_network(own), new, route.table))
    return frozenset(rules)


def _rules(steering: SteeringConfig, old: Network, new: Network, tailscale_table: int) -> Iterator[Rule]:
    def rule(ahead: int, table: int, source: str = "", destination: str = "", ip_protocol: int = 0) -> Rule:
        conditions = {"from": source, "to": destination, "ipproto": ip_protocol}
        return Rule(
            new.version,
            max(steering.priority - ahead, 1),
            table,
            protocol=steering.protocol,
            selector=" ".join(f"{keyword} {value}" for keyword, value in conditions.items() if value),
            source=source,
            destination=destination,
            ip_protocol=ip_protocol,
        )

    tailnet = next(str(network) for network in TAILSCALE_RANGES if network.version == new.version)
    yield rule(2, steering.table, str(old), tailnet, socket.IPPROTO_UDP)
    yield rule(1, tailscale_table, destination=tailnet, ip_protocol=socket.IPPROTO_UDP)
    yield rule(1, tailscale_table, str(new))
