"""Chooses the nodes that run each check.

A check has a *usual* node. While that node cannot run it, a *stand-in* does, unless the owner has chosen the node.
While a check fails, a *second* node runs it too. Both must be where the target means the same service.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from vagus_controller.core.checks.reach import Reach, are_neighbours, reach_of
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.core.fleet.fleet import Fleet
from vagus_protocol import checks
from vagus_protocol.messages import CheckOrder

# Seconds before a stand-in takes over. A restart of an agent or of the controller takes less.
TAKEOVER_S: Final = 30.0
# Seconds for which the usual node must be back before it gets its check again.
_RETURN_S: Final = 120.0
# Seconds of failure before a second node tries. This outlasts one failed run, and leaves it a minute before the alert.
_SECOND_S: Final = 45.0


@dataclass(slots=True)
class RunningCheck:
    """`node` is the usual node or its stand-in. `second` is "" unless another node runs the check as well."""

    order: CheckOrder
    options: CheckOptions
    revision: str
    host: str
    usual: str
    node: str
    second: str = ""
    failing_since: float | None = None
    second_failed_at: float = -math.inf
    # The nodes from which the check has passed.
    passed_from: set[str] = field(default_factory=set)


class Runners:
    """`can_run(node, order, now)` says whether a node would run a check now.

    `is_trusted(node)` says whether a node may get checks that the owner has not given it, as a URL may hold a token.
    """

    def __init__(
        self, fleet: Fleet, can_run: Callable[[str, CheckOrder, float], bool], is_trusted: Callable[[str], bool]
    ) -> None:
        self._fleet = fleet
        self._can_run = can_run
        self._is_trusted = is_trusted
        # Whether a node can run a check, and since when that is so, by the check's ID and the node.
        self._ability: dict[tuple[str, str], tuple[bool, float]] = {}

    def update(self, running: Collection[RunningCheck], now: float) -> bool:
        """Choose each check's nodes, and return whether any has changed."""
        keys = {(each.options.id, node): each.order for each in running for node in (each.usual, each.node)}
        able = {key: self._can_run(key[1], order, now) for key, order in keys.items()}
        before = self._ability
        self._ability = {
            key: before[key] if key in before and before[key][0] == can else (can, now) for key, can in able.items()
        }
        load = Counter(node for each in running for node in {each.usual, each.node, each.second})
        has_changed = False
        for check in running:
            node = self._choose_node(check, load, now)
            if node != check.node:
                check.node, check.second, check.failing_since, has_changed = node, "", None, True
            elif (second := self._choose_second(check, load, now)) != check.second:
                check.second, has_changed = second, True
        return has_changed

    def heirs(self, running: Collection[RunningCheck], removed: Collection[str], now: float) -> dict[str, str]:
        """Return a new usual node for each check of a `removed` node that another can run, by the check's name."""
        load = Counter(each.usual for each in running)
        orphans = (each for each in running if each.usual in removed and not each.options.pinned)
        found = {
            each.order.name: self._find_other(each, load, now) if each.node in removed else each.node
            for each in orphans
        }
        return {name: node for name, node in found.items() if node}

    def _choose_node(self, check: RunningCheck, load: Counter[str], now: float) -> str:
        can_run, since = self._ability[check.options.id, check.node]
        is_back, back_since = self._ability[check.options.id, check.usual]
        # A failing check stays where it is, because a move would start the wait for its alert again.
        if is_back and (not can_run or (check.failing_since is None and now - back_since >= _RETURN_S)):
            return check.usual
        if can_run or check.options.pinned or now - since < TAKEOVER_S:
            return check.node
        if check.second and self._can_run(check.second, check.order, now):
            return check.second
        return self._find_other(check, load, now) or check.node

    def _choose_second(self, check: RunningCheck, load: Counter[str], now: float) -> str:
        if check.failing_since is None or now - check.failing_since < _SECOND_S:
            return ""
        if check.second and self._can_run(check.second, check.order, now):
            return check.second
        return self._find_other(check, load, now)

    def _find_other(self, check: RunningCheck, load: Counter[str], now: float) -> str:
        fleet, reach = self._fleet, reach_of(check.host)
        if reach is Reach.MACHINE:
            return ""
        near = {
            node: node == check.usual or are_neighbours(fleet, node, check.usual)
            for node in fleet.nodes
            if node != check.node
            and load[node] < checks.MAX_CHECKS_PER_NODE
            and self._is_trusted(node)
            and self._can_run(node, check.order, now)
        }
        ranked = (
            (not is_near, fleet.is_frugal(node), node not in check.passed_from, load[node] // 8, node)
            for node, is_near in near.items()
            if is_near or reach is not Reach.LAN
        )
        best = min(ranked, default=("",))[-1]
        load[best] += 1
        return best
