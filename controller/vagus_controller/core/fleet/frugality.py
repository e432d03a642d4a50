"""Decides whether a node can be frugal. A frugal node saves data: it has no peers, and reports rarely."""

from __future__ import annotations

from enum import Enum, auto

from vagus_controller.core.fleet.node import NodeState
from vagus_protocol.messages import PeeringEntry


class FrugalObstacle(Enum):
    NO_ROSTER = auto()
    FAILS_OVER = auto()
    RUNS_ETCD = auto()


def find_obstacle(state: NodeState | None, entry: PeeringEntry | None) -> FrugalObstacle | None:
    if state is None or entry is None:
        return FrugalObstacle.NO_ROSTER
    if entry.steers:
        return FrugalObstacle.FAILS_OVER
    if entry.runs_etcd:
        return FrugalObstacle.RUNS_ETCD
    return None
