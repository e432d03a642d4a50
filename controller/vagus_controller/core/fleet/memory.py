"""Keeps what the controller knows about each node across a restart.

For a node that is off, the broker retains only a last will, which names neither the node's site nor its role.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import KnownNode, NodeState

# While many nodes join or fail, their records are saved at most once in this many seconds.
_SAVE_INTERVAL_S: Final = 10.0


class NodeMemory:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._saved: dict[str, KnownNode] = {}
        self._changed: set[str] = set()
        self._change_cursor = 0
        self._next_check_at = -math.inf

    def restore(self, saved: Mapping[str, KnownNode]) -> None:
        self._saved = dict(saved)
        self._fleet.remember(saved)

    def snapshot(self, now: float, *, knows_all_nodes: bool) -> dict[str, KnownNode]:
        """Return the records to save. Those of nodes that have left are dropped once `knows_all_nodes` is true."""
        states = (state for state in self._fleet.nodes.values() if state.presence or state.report_at or state.known)
        current = {state.name: self._describe(state, now) for state in states}
        self._saved = current if knows_all_nodes else self._saved | current
        return self._saved

    def needs_saving(self, judged: Iterable[str], now: float) -> bool:
        """Return whether a record has changed. `judged` names the nodes whose liveness verdict is new."""
        names, self._change_cursor = self._fleet.changed_since(self._change_cursor)
        self._changed.update(names, judged)
        if not self._changed or now < self._next_check_at:
            return False
        changed, self._changed, self._next_check_at = self._changed, set(), now + _SAVE_INTERVAL_S
        states = (state for name in changed if (state := self._fleet.nodes[name]).first_seen is not None)
        before, self._saved = self._saved, self._saved | {state.name: self._describe(state, now) for state in states}
        return self._saved != before

    def _describe(self, state: NodeState, now: float) -> KnownNode:
        fleet, reported_at = self._fleet, state.known.reported_at if state.known else None
        if state.report_at is not None:
            # The time is saved only for a silent node. For any other, it would be out of date after a crash.
            is_silent = not fleet.sight(state, now).has_evidence
            saved = self._saved.get(state.name)
            reported_at = state.report_at + fleet.wall_offset if is_silent and fleet.wall_offset is not None else None
            if saved and saved.reported_at and reported_at and abs(saved.reported_at - reported_at) < 1.0:
                reported_at = saved.reported_at
        neighbours = tuple(sorted(peer for peer, on_lan in state.on_lan.items() if on_lan))
        last = state.report or state.known
        boot_id = "" if last is None or state.stopped_cleanly else last.boot_id
        return KnownNode(state.announced_site, state.runs_etcd, state.only_monitors, neighbours, reported_at, boot_id)
