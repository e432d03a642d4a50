"""Decides when a pair returns to its primary path without waiting, because its backup drops part of the traffic.

Without vagus, that traffic would flow whenever the primary path works. Every second of waiting is therefore an outage
that vagus has caused, also if the primary path keeps flapping.
"""

from __future__ import annotations

from typing import NamedTuple

from vagus_controller.core.failover.decision import Candidate, FailbackBlocker, Intent
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_protocol.drops import Drop, NodeFindings, find_drops


class DropAt(NamedTuple):
    """A reason why a path drops traffic, and the node that reported it."""

    node: str
    drop: Drop


def drops_on(fleet: Fleet, pair: Pair, path: str) -> list[DropAt]:
    """Return both nodes' reasons why `path` drops traffic that the primary path carries. Certain ones come first."""
    paths = fleet.paths_of(pair)
    found: list[DropAt] = []
    for node, peer in (pair, pair[::-1]) if path in paths[1:] else ():
        if (state := fleet.nodes.get(node)) is None or (report := state.report) is None:
            continue
        on_path, on_primary = (
            seen.link.obstacles if (seen := state.link(peer, name)) is not None else () for name in (path, paths[0])
        )
        obstacles = [code for code in on_path if code not in on_primary]
        findings = NodeFindings(report.unprotected or (), report.pods, report.access)
        found += (DropAt(node, drop) for drop in find_drops(findings, peer, path, obstacles))
    return sorted(found, key=lambda each: not each.drop.certain)


def is_certain(drops: list[DropAt]) -> bool:
    return any(each.drop.certain for each in drops)


def returns_early(drops: list[DropAt], intent: Intent, primary: Candidate, blocker: FailbackBlocker | None) -> bool:
    """Return whether the pair should return to `primary` now. `blocker` is what would stop an ordinary failback.

    Traffic that is certainly lost counts for more than a slow or lossy primary path, unless that path has cost etcd its
    quorum. Traffic that may be lost only ends the wait.
    """
    if not drops or intent.origin == "operator" or not primary.proven:
        return False
    return blocker is None or (is_certain(drops) and not intent.for_quorum)
