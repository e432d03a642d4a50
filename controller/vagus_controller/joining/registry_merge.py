"""Merges two copies of the list of nodes. For every node, the most recent change wins. Does no I/O."""

from __future__ import annotations

from msgspec.structs import replace

from vagus_controller.joining.registry import Registry


def with_timestamps(before: Registry, after: Registry, now: float) -> Registry:
    """Return the registry `after`, with a new timestamp for each node that differs from `before`.

    A node's new timestamp is always later than its old timestamp, even if the controllers' clocks disagree.
    """
    old, new = ({entry.name: entry for entry in registry.nodes} for registry in (before, after))
    names = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    stamps = {name: max(int(now * 1000), before.changed.get(name, 0) + 1) for name in names}
    return replace(after, changed=before.changed | stamps)


def merge(local: Registry, remote: Registry) -> Registry:
    """Merge two registries node by node. Return `local` itself if `remote` has no later change."""
    later = {name: stamp for name, stamp in remote.changed.items() if stamp > local.changed.get(name, 0)}
    if not later:
        return local
    nodes = [entry for entry in local.nodes if entry.name not in later]
    nodes += [entry for entry in remote.nodes if entry.name in later]
    removed = [name for name in local.removed if name not in later] + [name for name in remote.removed if name in later]
    retired = tuple(dict.fromkeys((*local.retired, *remote.retired)))
    return replace(
        local,
        retired=retired,
        nodes=tuple(sorted(nodes, key=lambda node: node.name)),
        removed=tuple(removed),
        changed=local.changed | later,
    )
