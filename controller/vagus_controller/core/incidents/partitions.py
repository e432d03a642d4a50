"""Detects network partitions: dead links between groups of nodes that match no node, site or other scope.

In a partition every node keeps some links, so no node or site has lost nearly all of them. The working links reveal the
groups instead: nodes that still reach each other form a group. If the dead links of two or more pairs run between
groups, the network between the groups has failed, and not a node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.scopes import IncidentCause, Key, parse_link


def find_partitions(
    fleet: Fleet, dead: Iterable[Key], carries: Callable[[Pair, str], bool]
) -> list[tuple[IncidentCause, list[Key]]]:
    """Return each network partition as a cause with scope "apart", together with the dead links that it explains.

    Partitions across all paths come first, then those on a single path. `carries(pair, path)` returns whether the pair
    is connected over `path`, or over any path if `path` is empty.
    """
    by_path: dict[str, set[Pair]] = {}
    for key in dead:
        pair, path = parse_link(key[1])
        by_path.setdefault(path, set()).add(pair)
    dead_pairs = set[Pair]().union(*by_path.values())
    dead_on_all_paths = {
        pair for pair in dead_pairs if all(pair in by_path.get(path, ()) for path in fleet.paths_of(pair))
    }
    partitions = []
    for path, pairs in (("", dead_on_all_paths), *by_path.items()):
        for groups, between in _split_groups(fleet, pairs, path, carries):
            target = "--".join(",".join(group) for group in groups)
            keys = [
                ("link", f"{'--'.join(pair)}/{link_path}")
                for pair in between
                for link_path in ([path] if path else fleet.paths_of(pair))
            ]
            partitions.append((IncidentCause("link", "apart", target, path), keys))
    return partitions


def _split_groups(
    fleet: Fleet, dead: set[Pair], path: str, carries: Callable[[Pair, str], bool]
) -> list[tuple[list[list[str]], list[Pair]]]:
    """For each connected set of dead pairs, return the groups of nodes that it separates and the pairs between them.

    The smallest group comes first.
    """
    splits = []
    for nodes in _connected_components({node for pair in dead for node in pair}, dead):
        internal = {pair for node in nodes for pair in fleet.pairs_of(node) if nodes.issuperset(pair)}
        groups = _connected_components(nodes, [pair for pair in internal - dead if carries(pair, path)])
        group_of = {node: index for index, group in enumerate(groups) for node in group}
        between = sorted(pair for pair in internal & dead if group_of[pair[0]] != group_of[pair[1]])
        if len(between) > 1:
            splits.append((sorted((sorted(group) for group in groups), key=lambda each: (len(each), each)), between))
    return splits


def _connected_components(nodes: Iterable[str], pairs: Iterable[Pair]) -> list[set[str]]:
    """Return the connected components of the graph that has `nodes` as vertices and `pairs` as edges."""
    component_of = {node: {node} for node in sorted(nodes)}
    for a, b in pairs:
        if component_of[a] is not component_of[b]:
            small, large = sorted((component_of[a], component_of[b]), key=len)
            large |= small
            component_of.update(dict.fromkeys(small, large))
    return list({id(component): component for component in component_of.values()}.values())
