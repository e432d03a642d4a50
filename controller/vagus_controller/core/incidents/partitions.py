"""Detects network partitions, in which the fleet has split into groups that cannot reach each other.

In a partition, every node keeps some working links. No node or site has lost nearly all of its links, so `blame.py`
finds no common cause. This module looks at the working links instead: nodes that still reach each other form a group.
If two or more pairs have dead links between such groups, the cause is the network between the groups, and not a node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.subject import LinkId, as_link
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.scopes import IncidentCause


def find_partitions(
    fleet: Fleet, dead: Iterable[Key], carries: Callable[[Pair, str], bool]
) -> list[tuple[IncidentCause, list[Key]]]:
    """Return each network partition as an `IncidentCause`, together with the dead links that the partition explains.

    Each cause has `scope="apart"`, which marks a partition. Partitions that affect all paths come before partitions
    that affect a single path. `carries(pair, path)` returns whether the pair is connected over `path`. An empty `path`
    means any path.
    """
    by_path: dict[str, set[Pair]] = {}
    for key in dead:
        pair, path = as_link(key[1])
        by_path.setdefault(path, set()).add(pair)
    dead_pairs = set[Pair]().union(*by_path.values())
    dead_on_all_paths = {
        pair for pair in dead_pairs if all(pair in by_path.get(path, ()) for path in fleet.paths_of(pair))
    }
    partitions = []
    for path, pairs in (("", dead_on_all_paths), *by_path.items()):
        for groups, between in _split_groups(fleet, pairs, path, carries):
            target = "--".join(",".join(group) for group in groups)
            keys: list[Key] = [
                ("link", LinkId(pair, link_path))
                for pair in between
                for link_path in ([path] if path else fleet.paths_of(pair))
            ]
            partitions.append((IncidentCause("link", "apart", target, path), keys))
    return partitions


def _split_groups(
    fleet: Fleet, dead: set[Pair], path: str, carries: Callable[[Pair, str], bool]
) -> list[tuple[list[list[str]], list[Pair]]]:
    """Return the partitions that the `dead` pairs form.

    Dead pairs that share nodes are examined together. Each result has two parts: the groups of nodes that still reach
    each other (smallest group first), and the dead pairs between these groups.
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
