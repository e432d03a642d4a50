"""Groups failing pairs by what they have in common: a node, a site, the links between two sites, or the fleet."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from functools import cached_property
from typing import Final, NamedTuple

from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents.scopes import MIN_SCOPE_SHARE
from vagus_controller.models.records import FaultScope

# The kinds of cause that failing pairs can share. If two causes explain the same number of pairs, the kind that comes
# first in this list wins.
_NARROWEST_FIRST: Final[tuple[FaultScope, ...]] = ("node", "site", "sites", "fleet")
# Each round of grouping finds one common cause, and has to count all remaining pairs again. That is slow, so the number
# of rounds is limited. The pairs that remain after the last round are listed individually.
_MAX_ROUNDS: Final = 12

_Place = tuple[FaultScope, str]


class Group(NamedTuple):
    """Pairs that share a probable cause.

    `targets` names what has probably failed: nodes, sites, or "x--y" for the connection between two sites or two nodes.
    It is empty if the whole fleet is affected.
    """

    scope: FaultScope
    targets: tuple[str, ...]
    pairs: list[Pair]


def pair_by_pair(pairs: list[Pair]) -> Group:
    return Group("pair", tuple("--".join(pair) for pair in pairs), pairs)


class Grouping:
    """Groups failing pairs by their common cause. `all_pairs` returns all pairs that could be affected."""

    def __init__(self, all_pairs: Callable[[], Iterable[Pair]], site_of: Callable[[str], str]) -> None:
        self._all_pairs = all_pairs
        self._site_of = site_of

    @cached_property
    def _sizes(self) -> Counter[_Place]:
        return self._count(self._all_pairs())

    @cached_property
    def _has_sites(self) -> bool:
        return any(self._site_of(a) != self._site_of(b) for a, b in self._all_pairs())

    def groups(self, pairs: Collection[Pair]) -> list[Group]:
        """Split `pairs` into groups by probable cause.

        Causes of the same kind are merged. For example, the pairs of two failed nodes form a single group.
        """
        remaining = sorted(pairs)
        by_scope: dict[FaultScope, tuple[list[str], list[Pair]]] = {}
        for _ in range(_MAX_ROUNDS):
            counts = self._count(remaining) if len(remaining) > 1 else {}
            covered = [
                place for place, count in counts.items() if count >= max(2, MIN_SCOPE_SHARE * self._sizes[place])
            ]
            if not covered:
                break
            scope, target = min(covered, key=lambda place: (-counts[place], _NARROWEST_FIRST.index(place[0]), place[1]))
            targets, members = by_scope.setdefault(scope, ([], []))
            targets += [target] if target else []
            matched = {pair for pair in remaining if self._contains((scope, target), pair)}
            members += sorted(matched)
            remaining = [pair for pair in remaining if pair not in matched]
        shared = [Group(scope, tuple(sorted(targets)), members) for scope, (targets, members) in by_scope.items()]
        return [*shared, pair_by_pair(remaining)] if remaining else shared

    def _count(self, pairs: Iterable[Pair]) -> Counter[_Place]:
        return Counter(place for pair in pairs for place in self._places(pair))

    def _places(self, pair: Pair) -> list[_Place]:
        """Return every place whose failure could explain why this pair fails.

        A place is a node, a site, the connection between two sites, or the whole fleet. A site's LAN may keep working
        while its uplink is down. A pair inside one site therefore does not count toward that site. Such a pair counts
        toward the fleet only if all nodes are at the same site.
        """
        places: list[_Place] = [("node", node) for node in pair]
        x, y = sorted(map(self._site_of, pair))
        if x != y:
            places += [("site", site) for site in (x, y) if site]
            places += [("sites", f"{x}--{y}")] if x else []
        if x != y or not self._has_sites:
            places.append(("fleet", ""))
        return places

    def _contains(self, place: _Place, pair: Pair) -> bool:
        scope, target = place
        return scope == "fleet" or (
            target in map(self._site_of, pair) if scope == "site" else place in self._places(pair)
        )
