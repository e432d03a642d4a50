"""Decides whether a node can be frugal. A frugal node saves data: it has no peers, and reports rarely."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from vagus_controller.core.fleet.node import NodeState
from vagus_protocol.messages import PeeringEntry
from vagus_protocol.upgrades import is_older

FIRST_RELEASE: Final = "0.8"


class FrugalObstacle(Enum):
    NO_ROSTER = auto()
    FAILS_OVER = auto()
    RUNS_ETCD = auto()
    OLD_AGENT = auto()


def has_old_agent(state: NodeState) -> bool:
    version = state.presence.version if state.presence is not None else ""
    return bool(version) and is_older(version, FIRST_RELEASE)


def find_obstacle(state: NodeState | None, entry: PeeringEntry | None) -> FrugalObstacle | None:
    if state is None or entry is None:
        return FrugalObstacle.NO_ROSTER
    if entry.steers:
        return FrugalObstacle.FAILS_OVER
    if entry.runs_etcd:
        return FrugalObstacle.RUNS_ETCD
    return FrugalObstacle.OLD_AGENT if has_old_agent(state) else None
