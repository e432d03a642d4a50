"""Handles nodes that were added with a join line (the one-line install command) instead of a playbook.

The controller records those nodes in a registry on its host.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

import msgspec

from vagus_controller.joining import key_salts
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_inventory.fleet import InventoryFleet


def joined_nodes(facts_by_host: Mapping[str, Mapping[str, str]]) -> list[RegistryEntry]:
    """Return the nodes that the controllers have registered for the one-line install command.

    `facts_by_host` maps each host to its facts (`hosts.parse_facts`). Nodes that have not run the command yet are
    included, because they already have a broker account.
    """
    return list({entry.name: entry for registry in _registries(facts_by_host) for entry in registry.nodes}.values())


def salts(facts_by_host: Mapping[str, Mapping[str, str]], fleet_key: str) -> dict[str, str]:
    """Return the salt of each of those nodes' keys, or ""."""
    by_host = (key_salts.salts_of(each, bytes.fromhex(fleet_key), {}) for each in _registries(facts_by_host))
    return {name: salt for each in by_host for name, salt in each.items()}


def former_names(facts_by_host: Mapping[str, Mapping[str, str]]) -> set[str]:
    """Return the names that a machine may have had, and under which no node has joined now."""
    return {
        name
        for registry in _registries(facts_by_host)
        for name in (*registry.changed, *registry.removed)
        if not key_salts.is_unused(registry, name)
        and not ((entry := registry.find(name)) and entry.joined_at is not None)
    }


def _registries(facts_by_host: Mapping[str, Mapping[str, str]]) -> Iterator[Registry]:
    for host_facts in facts_by_host.values():
        # `find_damage` reports a registry that cannot be decoded.
        with suppress(msgspec.MsgspecError):
            yield msgspec.json.decode(host_facts.get("joined") or "{}", type=Registry)


def find_damage(facts_by_host: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
    """Yield an error for each damaged registry, because a playbook would remove its nodes' broker users."""
    for host, host_facts in facts_by_host.items():
        try:
            msgspec.json.decode(host_facts.get("joined") or "{}", type=Registry)
        except msgspec.MsgspecError:
            yield (
                f"{host}: /var/lib/vagus-controller/nodes.json is damaged: restart vagus-controller, which repairs the "
                "file if it can, or restore the file from a backup"
            )


def fails_over(entry: RegistryEntry, fleet: InventoryFleet) -> bool:
    """Return whether a node that was added with a join line fails over."""
    is_fleet_monitored = not fleet.failover_nodes or bool((fleet.join or {}).get("monitor_only"))
    return entry.joined_at is not None and bool(entry.inner) and not is_fleet_monitored


def find_conflicts(joined: Iterable[RegistryEntry], fleet: InventoryFleet, *, rotating: bool) -> Iterator[str]:
    """Yield conflicts between the inventory and the nodes that were added outside Ansible, with the one-line installer.

    There are two kinds of conflict. The inventory may reuse the address of such a node. Or the playbook is replacing
    the fleet's keys (`rotating`), and such a node would not get the new keys.
    """
    names = {node.name for node in fleet.nodes}
    owners = {str(address): node for node in fleet.nodes for address in (*node.addresses, *node.backup)}
    for entry in joined:
        if entry.name in names:
            continue
        for address in (*entry.addresses, *entry.inner):
            if address in owners:
                yield (
                    f"{owners[address].host.name}: {address} is already used by {entry.name}, which was added with a "
                    "join line"
                )
        if rotating:
            yield (
                f"{entry.name} was added with a join line, and new keys would lock it out: `sudo vagusctl nodes export "
                f"{entry.name}` prints its inventory entry"
            )
