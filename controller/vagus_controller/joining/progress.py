"""Tells a joining machine how many of its paths work, and why the others do not."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES
from vagus_controller.models.phrases import path_name
from vagus_controller.models.views import PairView
from vagus_protocol.messages import Member

LEFT_OUT: Final = (
    f"This node has no backup, because the fleet is full: at most {MAX_FAILOVER_NODES} nodes can fail over."
)


class JoinProgress(NamedTuple):
    """The progress of a joining node.

    `heard` is true once the node sends reports and is a member of the fleet. `others` counts its roster's peers.
    `peers` is the number of those that already share a path with the node. `paths` is the number of paths to these
    peers. `proven` is the number of paths that are known to carry traffic, and `impossible` the number that cannot work
    until the peer is upgraded or the access rules change. `problems` explains each path that is not proven.
    """

    heard: bool = False
    others: int = 0
    peers: int = 0
    paths: int = 0
    proven: int = 0
    impossible: int = 0
    problems: tuple[str, ...] = ()


def measure(node: str, pairs: Sequence[PairView], members: Mapping[str, Member]) -> JoinProgress:
    """Return the progress of `node`, which is reporting and is one of `members`, the nodes in its roster."""
    impossible, problems = 0, []
    for pair in pairs:
        peer = next(name for name in pair.nodes if name != node)
        for path in (path for path in pair.paths if not path.proven):
            subject = f"{path_name(path.path).capitalize()} to {peer}"
            impossible += path.verdict.state == Condition.HIDDEN
            problems.append(f"{subject} is not proven: {path.unproven}.")
    paths = sum(len(pair.paths) for pair in pairs)
    # Count only pairs that have paths. A pair has none until both nodes list each other as peers.
    peers = sum(bool(pair.paths) for pair in pairs)
    return JoinProgress(True, len(members) - 1, peers, paths, paths - len(problems), impossible, tuple(problems))
