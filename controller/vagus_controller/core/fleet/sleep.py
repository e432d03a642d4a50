"""Decides which pairs may sleep, which means that their agents check Tailscale between them only rarely.

Each node keeps two pairs awake, if possible with peers in two other homes. These *witnesses* find a fault of the node,
its home or the whole network. Any doubt about a node wakes all its pairs. The agents keep awake the pairs that have
traffic; see `vagus_agent.links.sleep`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable
from functools import lru_cache
from math import inf
from typing import Final

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_protocol.probe import name_hash

# In a smaller fleet, every pair stays awake.
MIN_NODES: Final = 6
_WITNESSES: Final = 2
# A node that is the only one outside a large home must not become everyone's witness.
_MAX_WITNESSES: Final = 4
# A node's pairs stay awake for this many seconds after the last doubt about it.
DOUBT_S: Final = 120.0
# Pairs wake at once, but fall asleep together at this interval, because each change sends both nodes a message.
_REVIEW_S: Final = 30.0


class SleepPlan:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self.witnesses: frozenset[Pair] = frozenset()
        self.sleeping: set[Pair] = set()
        # The home of each node that has a healthy pair, as of the last review.
        self.homes: dict[str, str] = {}
        self._doubted_at: dict[str, float] = {}
        self._review_at = -inf
        self._changed: set[str] = set()
        # The arguments for which `witnesses` were chosen.
        self._chosen_for: object = None

    def start_term(self, now: float) -> None:
        """Wake every pair, because a new leader knows little about the nodes."""
        self.witnesses, self.sleeping, self._chosen_for = frozenset(), set(), None
        self._review_at = now + DOUBT_S

    def doubt(self, node: str, now: float) -> None:
        self._doubted_at[node] = now
        self.wake(self._fleet.pairs_of(node) if self.sleeping else ())

    def wake(self, pairs: Iterable[Pair]) -> None:
        for pair in self.sleeping.intersection(pairs):
            self.sleeping.remove(pair)
            self._changed.update(pair)

    def is_review_due(self, now: float) -> bool:
        return now >= self._review_at

    def review(self, healthy: list[Pair], members: Collection[str], awake: Collection[Pair], now: float) -> None:
        """Choose witnesses among the `healthy` pairs, and let the others sleep unless they must stay `awake`."""
        self._review_at = now + _REVIEW_S
        self._doubted_at = {node: at for node, at in self._doubted_at.items() if now - at < DOUBT_S}
        homes = {node: self._fleet.homes.of(node) or node for pair in healthy for node in pair}
        witnesses = self.witnesses
        if self._chosen_for != (arguments := (healthy, homes, frozenset(members))):
            witnesses, self._chosen_for = choose_witnesses(*arguments), arguments
        calm = (pair for pair in healthy if self._doubted_at.keys().isdisjoint(pair))
        sleeping = {pair for pair in calm if pair not in witnesses and pair not in awake}
        self._changed.update(*(witnesses ^ self.witnesses), *(sleeping ^ self.sleeping))
        if any(self.homes.get(node, home) != home for node, home in homes.items()):
            self._changed.update(homes)
        self.witnesses, self.sleeping, self.homes = witnesses, sleeping, homes

    def pop_changed(self) -> list[str]:
        """Return the nodes whose pairs have changed since the last call."""
        changed, self._changed = self._changed, set()
        return sorted(changed)


def choose_witnesses(pairs: Iterable[Pair], homes: dict[str, str], members: frozenset[str]) -> frozenset[Pair]:
    """Return the pairs that stay awake.

    The pairs are tried in a fixed order that looks random, so the loss of a node changes the witnesses of few others.
    Pairs of etcd `members` go first, because they are awake anyway.
    """
    ordered = sorted(pairs, key=lambda pair: (not members.issuperset(pair), _rank(pair)))
    chosen: set[Pair] = set()
    count: Counter[str] = Counter()
    # The homes in which each node has a witness, and the pairs of homes that witnesses connect.
    seen_from: defaultdict[str, set[str]] = defaultdict(set)
    connected: set[frozenset[str]] = set()

    def both_need(a: str, b: str) -> bool:
        return max(count[a], count[b]) < _WITNESSES

    def one_needs(a: str, b: str) -> bool:
        return min(count[a], count[b]) < _WITNESSES

    def has_room(a: str, b: str) -> bool:
        return one_needs(a, b) and max(count[a], count[b]) < _MAX_WITNESSES

    def adds_home(a: str, b: str) -> bool:
        return homes[a] != homes[b] and homes[a] not in seen_from[b] and homes[b] not in seen_from[a]

    preferences: tuple[Callable[[str, str], bool], ...] = (
        lambda a, b: both_need(a, b) and adds_home(a, b) and frozenset((homes[a], homes[b])) not in connected,
        lambda a, b: both_need(a, b) and adds_home(a, b),
        lambda a, b: both_need(a, b) and homes[a] != homes[b],
        lambda a, b: has_room(a, b) and homes[a] != homes[b],
        both_need,
        has_room,
        one_needs,
    )
    for suits in preferences:
        for a, b in ordered:
            if (a, b) not in chosen and suits(a, b):
                chosen.add((a, b))
                count.update((a, b))
                seen_from[a].add(homes[b])
                seen_from[b].add(homes[a])
                connected.add(frozenset((homes[a], homes[b])))
    return frozenset(chosen)


@lru_cache(maxsize=8192)
def _rank(pair: Pair) -> int:
    return name_hash(" ".join(pair))
