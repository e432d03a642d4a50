"""Detects network partitions: dead links between groups of nodes that match no node, site or other scope.

In a partition every node keeps some links, so no node or site has lost nearly all of them. The working links reveal the
groups instead: nodes that still reach each other form a group. If the dead links of two or more pairs run between
groups, the network between the groups has failed, and not a node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.scopes import Cause, Key, link_of


def causes(fleet: Fleet, dead: Iterable[Key], carries: Callable[[Pair, str], bool]) -> list[tuple[Cause, list[Key]]]:
    """Return a cause with scope "apart" for each partition, together with the dead links that it explains.

    Partitions across all paths come first, then those on a single path. `carries(pair, path)` returns whether the pair
    is connected over the path, or over any path for "".
    """
    by_path: dict[str, set[Pair]] = {}
    for key in dead:
        pair, path = link_of(key[1])
        by_path.setdefault(path, set()).add(pair)
    whole = set[Pair]().union(*by_path.values())
    wholly = {pair for pair in whole if all(pair in by_path.get(path, ()) for path in fleet.paths_of(pair))}
    found = []
    for path, pairs in (("", wholly), *by_path.items()):
        for groups, between in _parted(fleet, pairs, path, carries):
            target = "--".join(",".join(group) for group in groups)
            keys = [
                ("link", f"{'--'.join(pair)}/{each}")
                for pair in between
                for each in ([path] if path else fleet.paths_of(pair))
            ]
            found.append((Cause("link", "apart", target, path), keys))
    return found


def _parted(
    fleet: Fleet, dead: set[Pair], path: str, carries: Callable[[Pair, str], bool]
) -> list[tuple[list[list[str]], list[Pair]]]:
    """Return the node groups (smallest first) and the dead pairs between them, per connected set of dead pairs."""
    found = []
    for nodes in _connected({node for pair in dead for node in pair}, dead):
        near = {pair for node in nodes for pair in fleet.pairs_of(node) if nodes.issuperset(pair)}
        groups = _connected(nodes, [pair for pair in near - dead if carries(pair, path)])
        of = {node: number for number, group in enumerate(groups) for node in group}
        between = sorted(pair for pair in near & dead if of[pair[0]] != of[pair[1]])
        if len(between) > 1:
            found.append((sorted((sorted(group) for group in groups), key=lambda each: (len(each), each)), between))
    return found


def _connected(nodes: Iterable[str], pairs: Iterable[Pair]) -> list[set[str]]:
    """Return the connected components of the graph that has `nodes` as vertices and `pairs` as edges."""
    of = {node: {node} for node in sorted(nodes)}
    for a, b in pairs:
        if of[a] is not of[b]:
            small, large = sorted((of[a], of[b]), key=len)
            large |= small
            of.update(dict.fromkeys(small, large))
    return list({id(found): found for found in of.values()}.values())
