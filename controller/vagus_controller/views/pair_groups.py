"""Names many pairs briefly, by the node or site that they have in common. Only `core/incidents` finds causes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property
from typing import Final, NamedTuple

from vagus_controller.core.assessment.places import Place, SiteLayout, has_failed
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.records import FaultScope

# If two places contain the same number of pairs, the kind that comes first in this list wins.
_NARROWEST_FIRST: Final[tuple[FaultScope, ...]] = ("node", "site", "fleet", "sites")
# Each round finds one place, and counts all remaining pairs again. The pairs left at the end are listed one by one.
_MAX_ROUNDS: Final = 12


class Group(NamedTuple):
    """Pairs that share a line. `targets` names nodes, sites, or "x--y" for two of either. It is empty for the fleet."""

    scope: FaultScope
    targets: tuple[str, ...]
    pairs: list[Pair]


def pair_by_pair(pairs: list[Pair]) -> Group:
    return Group("pair", tuple("--".join(pair) for pair in pairs), pairs)


def as_groups(by_place: Mapping[Place, list[Pair]], others: list[Pair]) -> list[Group]:
    """Return one group for each kind of place, such as all nodes, and a last one that lists the `others`."""
    by_scope: dict[FaultScope, list[Place]] = defaultdict(list)
    for place in sorted(by_place, key=lambda each: (-len(by_place[each]), each)):
        by_scope[place[0]].append(place)
    groups = [
        Group(
            scope,
            tuple(sorted(target for _, target in places if target)),
            [pair for place in places for pair in sorted(by_place[place])],
        )
        for scope, places in by_scope.items()
    ]
    return [*groups, pair_by_pair(sorted(others))] if others else groups


class Grouping:
    """`all_pairs` returns all pairs that could be in a group."""

    def __init__(self, all_pairs: Callable[[], Iterable[Pair]], site_of: Callable[[str], str]) -> None:
        self._all_pairs = all_pairs
        self._site_of = site_of

    def groups(self, pairs: Collection[Pair]) -> list[Group]:
        """Split `pairs` into groups, each of which has nearly all pairs of the places that it names."""
        remaining = list(pairs)
        if len(remaining) > 1 and set(remaining).issuperset(self._all_pairs()):
            return [Group("fleet", (), sorted(remaining))]
        named: Counter[Place] = Counter()
        by_place: dict[Place, list[Pair]] = {}
        for _ in range(_MAX_ROUNDS):
            counts = self._count(remaining) if len(remaining) > 1 else Counter()
            full = [place for place, count in counts.items() if has_failed(count, self._sizes[place] - named[place])]
            if not full:
                break
            best = min(full, key=lambda place: self._rank(place, counts))
            by_place[best] = [pair for pair in remaining if best in self._places(pair)]
            named += self._count(by_place[best])
            remaining = [pair for pair in remaining if best not in self._places(pair)]
        return as_groups(by_place, remaining)

    def members(self, place: Place) -> list[Pair]:
        """Return the pairs that count towards the place."""
        return self._members.get(place, [])

    def _rank(self, place: Place, counts: Counter[Place]) -> tuple[int, bool, int, str]:
        """Of two sites, neither stands for the pairs between them."""
        is_everything = place[0] == "site" and self._sizes[place] == self._sizes["fleet", ""]
        return -counts[place], is_everything, _NARROWEST_FIRST.index(place[0]), place[1]

    @cached_property
    def _members(self) -> dict[Place, list[Pair]]:
        members = defaultdict(list)
        for pair in self._all_pairs():
            for place in self._places(pair, as_evidence=True):
                members[place].append(pair)
        return members

    @cached_property
    def _sizes(self) -> Counter[Place]:
        return Counter({place: len(pairs) for place, pairs in self._members.items()})

    @cached_property
    def _layout(self) -> SiteLayout:
        return SiteLayout.of({(self._site_of(a), self._site_of(b)) for a, b in self._all_pairs()})

    def _count(self, pairs: Iterable[Pair]) -> Counter[Place]:
        return Counter(place for pair in pairs for place in self._places(pair, as_evidence=True))

    def _places(self, pair: Pair, *, as_evidence: bool = False) -> list[Place]:
        x, y = map(self._site_of, pair)
        wide = self._layout.wide_places(x, y) if not as_evidence or self._layout.is_evidence(x, y) else []
        return [("node", pair[0]), ("node", pair[1]), *wide]
