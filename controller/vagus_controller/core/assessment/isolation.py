"""Reads the dead links of monitored nodes as evidence, to find the nodes that are cut off from the others.

A node's *reach* is the number of nodes in the group that its primary path still connects. The reach is unlimited once
that group leaves the node's site or includes a node that fails over. A dead link counts against the end with the
smaller reach.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator
from functools import cache
from typing import Final

from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.link.status import ANSWERING, DEAD
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair

# The links of one fault fail within this many seconds. After that, a node stays isolated even if its witnesses fail.
_CONFIRMED_S: Final = 30.0


class Isolation:
    """`isolated` holds the monitored nodes that are cut off by a fault of their own, or of their site.

    `unreached` also holds those that have lost all peers to a fault of the cluster, which has an incident already.
    """

    def __init__(self, fleet: Fleet, links: LinkDetector) -> None:
        self._fleet = fleet
        self._links = links
        # Maps each node to its reach, and to the time since which it has been isolated.
        self.isolated: dict[str, tuple[float, float]] = {}
        self.unreached: set[str] = set()

    def update(self, troubled: Iterable[Pair], away: Collection[str], now: float) -> None:
        """Judge the ends of the `troubled` pairs. The nodes in `away` are known to answer no probes."""
        before, self.isolated, self.unreached = self.isolated, {}, set()
        ends = {node for pair in troubled if monitoring.covers_pair(self._fleet, pair) for node in pair}
        if not ends:
            return
        reach_of, is_cluster_down = cache(self._reach), cache(lambda: self._is_cluster_down(away))
        for node in filter(self._has_one_path, ends.difference(away)):
            if (reach := reach_of(node)) == math.inf:
                continue
            witnesses = [peer for peer in self._peers(node, DEAD) if peer not in away]
            earlier_reach, since = before.get(node, (0.0, now))
            is_confirmed = reach <= earlier_reach and now - since >= _CONFIRMED_S
            is_suspect = any(reach_of(peer) > reach or (reach == 1 and self._has_one_path(peer)) for peer in witnesses)
            if is_confirmed or (is_suspect and not is_cluster_down()):
                self.isolated[node] = reach, since
            if node in self.isolated or (reach == 1 and witnesses):
                self.unreached.add(node)

    def _has_one_path(self, node: str) -> bool:
        return monitoring.covers_node(self._fleet, node) or not self._fleet.count_movable_pairs()

    def _is_in(self, pair: Pair, states: Collection[str]) -> bool:
        paths = self._fleet.paths_of(pair)
        verdict = self._links.verdicts.get((pair, paths[0])) if paths else None
        return verdict is not None and verdict.state in states

    def _peers(self, node: str, states: Collection[str]) -> Iterator[str]:
        return (pair[pair[0] == node] for pair in self._fleet.pairs_of(node) if self._is_in(pair, states))

    def _reach(self, node: str) -> float:
        site, group = self._fleet.site_of(node), [node]
        for member in group:
            for peer in self._peers(member, ANSWERING):
                if not (site and self._fleet.site_of(peer) == site and self._has_one_path(peer)):
                    return math.inf
                if peer not in group:
                    group.append(peer)
        return len(group)

    def _is_cluster_down(self, away: Collection[str]) -> bool:
        """Return whether the primary path works for none of the running pairs that can fail over."""
        movable = (pair for pair in self._fleet.pairs() if len(self._fleet.paths_of(pair)) > 1)
        pairs = [(a, b) for a, b in movable if a not in away and b not in away]
        return bool(pairs) and not any(self._is_in(pair, ANSWERING) for pair in pairs)
