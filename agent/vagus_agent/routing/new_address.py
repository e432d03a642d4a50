"""Leaves the traffic of a new Tailscale address to Tailscale.

After a new login, Tailscale may give a node another address than the one that the fleet knows. vagus routes by
destination, so it would send the new address's replies into the backup, where no peer accepts that source.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Final

from vagus_agent.config import Config
from vagus_agent.kernel.entries import Rule
from vagus_agent.kernel.routes import Kernel
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_agent.routing import layout

# Tailscale always has a route to its own DNS server. Looking it up shows Tailscale's table and this node's address.
_TAILSCALE_DNS: Final = {4: "100.100.100.100", 6: "fd7a:115c:a1e0::53"}


async def rules_for_new_address(kernel: Kernel, config: Config) -> frozenset[Rule]:
    """Return a rule for each IP version in which Tailscale's address has changed. Normally there is none."""
    if config.tailscale is None or not config.steering.enabled:
        return frozenset()
    interface = next(path.interface for path in config.paths if path.name == config.tailscale.path)
    rules = set()
    for family in kernel.families:
        own = layout.own_address(config, family)
        if own is None or not in_tailscale_range(ip_network(own)):
            continue
        route = await kernel.lookup(_TAILSCALE_DNS[family])
        if route.device != interface or route.source is None or ip_address(route.source) in config.addresses:
            continue
        source, steering = ip_network(route.source), config.steering
        if in_tailscale_range(source):
            rules.add(
                Rule(
                    family,
                    max(steering.priority - 1, 1),
                    route.table,
                    protocol=steering.protocol,
                    selector=f"from {source}",
                    source=str(source),
                )
            )
    return frozenset(rules)
