"""Refuses an inventory that adds more nodes with failover than one fleet can hold."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES
from vagus_inventory import joined
from vagus_inventory.fleet import InventoryFleet, InventoryNode

# The number of hosts that the message names.
_HOSTS_SHOWN: Final = 4


def check_limit(fleet: InventoryFleet, facts_by_host: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
    """Yield a problem if hosts would start to fail over although the fleet is full.

    Join lines of earlier releases could grow a fleet beyond the limit. Such a fleet passes as long as it does not grow,
    so that it can be upgraded.
    """
    listed = [node.host.name for node in fleet.failover_nodes if _needs_all_links(node)]
    others = [entry for entry in joined.joined_nodes(facts_by_host) if entry.name not in fleet.nodes_by_name]
    total = len(listed) + sum(joined.fails_over(entry, fleet) for entry in others)
    if total <= MAX_FAILOVER_NODES:
        return
    inspected = {name: facts for name, facts in facts_by_host.items() if "unreachable" not in facts}
    new = [name for name in listed if name in inspected and inspected[name].get("failover") != "yes"]
    # An agent rejects a settings file with more peers than the limit, so such an inventory was never installed.
    surplus = (new or listed[MAX_FAILOVER_NODES:])[MAX_FAILOVER_NODES - total :]
    if surplus:
        more = f" and {len(surplus) - _HOSTS_SHOWN} more" if len(surplus) > _HOSTS_SHOWN else ""
        yield (
            f"{', '.join(surplus[:_HOSTS_SHOWN])}{more}: {total} nodes would fail over, and a fleet holds at most "
            f"{MAX_FAILOVER_NODES}: set vagus_monitor_only: true for the hosts that only need monitoring"
        )


def _needs_all_links(node: InventoryNode) -> bool:
    """Return whether the node has two links to every other. With its own `peers` or a single path, it needs fewer."""
    overrides = node.host["agent_settings"]
    paths = overrides.get("paths")
    return "peers" not in overrides and not (isinstance(paths, list) and len(paths) == 1)
