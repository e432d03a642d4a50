"""Chooses the nodes that run each check.

A check has a *usual* node. While that node cannot run it, a *stand-in* does, unless the owner has chosen the node.
While a check fails, a *second* node runs it too. Both must be where the target means the same service.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Set
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from vagus_controller.core.checks.reach import Neighbours, Reach, lan_of, reach_of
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
    # The nodes whose latest result says that they may not run it.
    refused_by: set[str] = field(default_factory=set)


class Runners:
    """`can_run(node, now)` says whether a node would run checks now.

    `is_trusted(node)` says whether a node may get checks that the owner has not given it, as a URL may hold a token.
    """

    def __init__(self, fleet: Fleet, can_run: Callable[[str, float], bool], is_trusted: Callable[[str], bool]) -> None:
        self._fleet = fleet
        self._can_run = can_run
        self._is_trusted = is_trusted
        # Whether a node can run a check, and since when that is so, by the check's ID and the node.
        self._ability: dict[tuple[str, str], tuple[bool, float]] = {}

    def update(self, running: Collection[RunningCheck], now: float) -> bool:
        """Choose each check's nodes, and return whether any has changed."""
        keys = {(each.options.id, node) for each in running for node in (each.usual, each.node)}
        able = {key: self._can_run(key[1], now) for key in keys}
        before = self._ability
        self._ability = {
            key: before[key] if key in before and before[key][0] == can else (can, now) for key, can in able.items()
        }
        load = Counter(node for each in running for node in {each.usual, each.node, each.second})
        spares, has_changed = self._spares(running, load, now), False
        for check in running:
            node = self._choose_node(check, spares, now)
            if node != check.node:
                check.node, check.second, check.failing_since, has_changed = node, "", None, True
            elif (second := self._choose_second(check, spares, now)) != check.second:
                check.second, has_changed = second, True
        return has_changed

    def heirs(self, running: Collection[RunningCheck], removed: Collection[str], now: float) -> dict[str, str]:
        """Return a new usual node for each check of a `removed` node that another can run, by the check's name."""
        spares = self._spares(running, Counter(each.usual for each in running), now)
        orphans = (each for each in running if each.usual in removed and not each.options.pinned)
        found = {each.order.name: spares.take(each) if each.node in removed else each.node for each in orphans}
        return {name: node for name, node in found.items() if node}

    def _choose_node(self, check: RunningCheck, spares: _Spares, now: float) -> str:
        can_run, since = self._ability[check.options.id, check.node]
        is_back, back_since = self._ability[check.options.id, check.usual]
        has_refused = check.node != check.usual and check.node in check.refused_by
        # A failing check stays where it is, because a move would start the wait for its alert again.
        is_due_back = check.failing_since is None and now - back_since >= _RETURN_S
        if is_back and (not can_run or has_refused or is_due_back):
            return check.usual
        if not has_refused and (can_run or check.options.pinned or now - since < TAKEOVER_S):
            return check.node
        if other := self._keep_second(check, now) or spares.take(check, check.refused_by):
            return other
        # If all nodes have refused, one keeps the check, so that it runs as soon as the owner allows it there.
        return check.node if can_run else spares.take(check) or check.node

    def _choose_second(self, check: RunningCheck, spares: _Spares, now: float) -> str:
        # A login goes to one node only.
        if check.options.login or check.failing_since is None or now - check.failing_since < _SECOND_S:
            return ""
        return self._keep_second(check, now) or spares.take(check, check.refused_by)

    def _keep_second(self, check: RunningCheck, now: float) -> str:
        is_able = check.second not in check.refused_by and self._can_run(check.second, now)
        return check.second * is_able

    def _spares(self, running: Collection[RunningCheck], load: Counter[str], now: float) -> _Spares:
        return _Spares(self._fleet, running, load, lambda node: self._is_trusted(node) and self._can_run(node, now))


class _Spares:
    """Hands out nodes during one review. It examines each node once, however many checks need one."""

    def __init__(
        self, fleet: Fleet, running: Collection[RunningCheck], load: Counter[str], can_take: Callable[[str], bool]
    ) -> None:
        self._fleet, self._running, self._load, self._can_take = fleet, running, load, can_take
        self._neighbours = Neighbours(fleet)
        self._full = {node for node, count in load.items() if count >= checks.MAX_CHECKS_PER_NODE}

    @cached_property
    def _able(self) -> set[str]:
        return set(filter(self._can_take, self._fleet.nodes))

    @cached_property
    def _with(self) -> dict[tuple[str, str], set[str]]:
        """The nodes by trait, such as ("lan", "192.168.1.0/24") or ("refuses", "text")."""
        found = defaultdict(set)
        for node, state in self._fleet.nodes.items():
            for address in state.presence.lan if state.presence else ():
                found["lan", lan_of(address)].add(node)
            found["is", "frugal"].update([node] if self._fleet.is_frugal(node) else [])
            found["lacks", "dns"].update([node] if state.report is not None and state.report.dns is False else [])
        for check in self._running:
            if permission := _permission_for(check):
                found["allows", permission] |= check.passed_from
                found["refuses", permission] |= check.refused_by
        return found

    def take(self, check: RunningCheck, excluded: Set[str] = frozenset()) -> str:
        """Return the best other node for a check, or "", and count the check towards that node's load."""
        reach, near = reach_of(check.host), self._neighbours.of(check.usual)
        nodes = self._able & near if reach is Reach.LAN else self._able
        if reach is Reach.MACHINE or not (nodes := nodes - self._full - excluded - {check.node}):
            return ""
        permission, lan = _permission_for(check), lan_of(check.host)
        # Each preference narrows the choice, unless no node meets it.
        for preferred in (
            nodes - check.refused_by - self._with["refuses", permission],
            nodes if lan else nodes - self._with["lacks", "dns"],
            near,
            self._with["lan", lan] | check.passed_from if lan and reach is Reach.LAN else nodes,
            nodes - self._with["is", "frugal"],
            check.passed_from,
            self._with["allows", permission],
        ):
            nodes = nodes & preferred or nodes
        best = min(nodes, key=lambda node: (self._load[node] // 8, node))
        self._load[best] += 1
        self._full.update([best] if self._load[best] >= checks.MAX_CHECKS_PER_NODE else [])
        return best


def _permission_for(check: RunningCheck) -> str:
    """Return what a node must allow to run the check: "ping", "text" for a private page, or ""."""
    if checks.split_text(check.order.target)[1] and reach_of(check.host) is not Reach.INTERNET:
        return "text"
    return "ping" if check.order.target.lower().startswith("ping://") else ""
