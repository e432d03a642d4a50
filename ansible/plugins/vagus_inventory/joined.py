"""Handles nodes that were added with a join line instead of a playbook, as recorded on the controller's host."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from vagus_controller.joining.registry import Entry, Registry
from vagus_inventory.fleet import Fleet


def nodes(seen: Mapping[str, Mapping[str, str]]) -> list[Entry]:
    """Return the nodes in the controllers' registries. `seen` maps each host to its facts (`hosts.facts`).

    Nodes whose join line has not been run yet are included, because they already have a broker account.
    """
    found: dict[str, Entry] = {}
    for said in seen.values():
        try:
            registry = msgspec.json.decode(said.get("joined") or "{}", type=Registry)
        except msgspec.MsgspecError:
            # The controller reports a corrupt registry itself, and refuses to start with it.
            continue
        found |= {entry.name: entry for entry in registry.nodes}
    return list(found.values())


def problems(joined: Iterable[Entry], fleet: Fleet, *, rotates: bool) -> Iterator[str]:
    """Yield conflicts between the inventory and joined nodes that it does not list.

    The inventory must not reuse their addresses, and a key rotation (`rotates`) would lock them out.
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
        if rotates:
            yield (
                f"{entry.name} was added with a join line, and new keys would lock it out: `vagusctl nodes export "
                f"{entry.name}` prints its inventory entry"
            )
