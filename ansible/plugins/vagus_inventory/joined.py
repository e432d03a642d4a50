"""Nodes that joined by a line while no playbook ran: what the controller's machine says of them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from vagus_controller.joining.registry import Entry, Registry
from vagus_inventory.fleet import Fleet


def nodes(seen: Mapping[str, Mapping[str, str]]) -> list[Entry]:
    """`seen`: host → its facts (`hosts.facts`). Also those whose line nobody has used yet: the broker knows them."""
    found: dict[str, Entry] = {}
    for said in seen.values():
        try:
            registry = msgspec.json.decode(said.get("joined") or "{}", type=Registry)
        except msgspec.MsgspecError:
            # The controller itself says so, and starts with nothing else.
            continue
        found |= {entry.name: entry for entry in registry.nodes}
    return list(found.values())


def problems(joined: Iterable[Entry], fleet: Fleet, *, rotates: bool) -> Iterator[str]:
    """What the inventory may not do to nodes that it does not have."""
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
