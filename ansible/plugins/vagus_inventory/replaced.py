"""Finds the nodes whose keys another machine may still have, so that a new machine of the same name gets other keys."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from vagus_inventory import hosts, joined, plan, secrets, settings
from vagus_inventory.fleet import InventoryFleet

Facts = Mapping[str, Mapping[str, str]]


def complete_secrets(
    stored: Mapping[str, Any], fleet: InventoryFleet, facts_by_host: Facts, random: secrets.Random
) -> tuple[secrets.Secrets, list[str]]:
    """Return the secrets that this run needs, and a description of each new one."""
    salts = joined.salts(facts_by_host, stored["fleet_key"]) if "fleet_key" in stored else {}
    return secrets.generate_missing(
        stored,
        users=settings.broker_users(fleet),
        tunnels=plan.managed_tunnel_nodes(fleet),
        hosts=plan.certificate_hosts(fleet),
        random=random,
        joined={name: salts.get(name, "") for name in _with_line(facts_by_host)},
        absent=[node.name for node in fleet.nodes if node.host.name not in facts_by_host],
    )


def renew(stored: Mapping[str, Any], fleet: InventoryFleet, facts_by_host: Facts) -> secrets.Secrets:
    """Return a copy of the secrets without the keys of nodes that have left the inventory or have a new machine."""
    if "fleet_key" not in stored or "next" in stored:
        return dict(stored)
    known, listed = secrets.node_names(stored), set(settings.broker_users(fleet))
    reused = (listed - known) & joined.former_names(facts_by_host)
    return secrets.retire(stored, {*(known - listed), *reused, *_new_machines(stored, fleet, facts_by_host)})


def find_problems(stored: Mapping[str, Any], fleet: InventoryFleet, facts_by_host: Facts) -> Iterator[str]:
    """Yield the reasons why this run cannot give a new machine its own keys."""
    with_line = _with_line(facts_by_host)
    left_out = ", ".join(_servers_left_out(fleet, facts_by_host))
    for name in _new_machines(stored, fleet, facts_by_host):
        start = f"{fleet.nodes_by_name[name].host.name}: is a new machine for node {name}, and needs new keys"
        if name in with_line:
            yield f"{start}: first run the line of `sudo vagusctl nodes add {name} --again` on it"
        elif left_out:
            yield f"{start}: run without --limit, or at least with {left_out}"


def _new_machines(stored: Mapping[str, Any], fleet: InventoryFleet, facts_by_host: Facts) -> list[str]:
    """Return the nodes whose keys were handed out, and whose host has no vagus although the fleet may be running."""
    running = hosts.hosts_with_release(facts_by_host)
    if not running and not _servers_left_out(fleet, facts_by_host):
        return []
    blank = {host for host, facts in facts_by_host.items() if "unreachable" not in facts and host not in running}
    return [node.name for node in fleet.nodes if node.host.name in blank and secrets.is_handed_out(stored, node.name)]


def _with_line(facts_by_host: Facts) -> set[str]:
    return {entry.name for entry in joined.joined_nodes(facts_by_host) if entry.joined_at is not None}


def _servers_left_out(fleet: InventoryFleet, facts_by_host: Facts) -> list[str]:
    return sorted({*(host.name for host in fleet.brokers), *fleet.controllers} - facts_by_host.keys())
