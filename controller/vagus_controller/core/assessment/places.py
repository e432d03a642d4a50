"""Finds the place that failing pairs have in common: a node, a site, the line between two sites, or the fleet.

The page groups the pairs that fail now, and the incidents group those that began to fail together. Both use the rules
here for which places a pair belongs to, and for when a place has failed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property
from typing import Final, NamedTuple

from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.records import FaultScope

# A place has failed when this share of its links or nodes has a problem. The value is below 1, so that a single working
# link does not hide the common cause.
MIN_SCOPE_SHARE: Final = 0.8
# The kinds of cause that failing pairs can share. If two causes explain the same number of pairs, the kind that comes
# first in this list wins.
_NARROWEST_FIRST: Final[tuple[FaultScope, ...]] = ("node", "site", "fleet", "sites")
# Each round of grouping finds one common cause, and has to count all remaining pairs again. That is slow, so the number
# of rounds is limited. The pairs that remain after the last round are listed individually.
_MAX_ROUNDS: Final = 12

Place = tuple[FaultScope, str]


def has_failed(failing: int, size: int) -> bool:
    """Return whether enough of a group's `size` links or nodes are failing to assume a common cause."""
    return failing >= max(2, MIN_SCOPE_SHARE * size)


class SiteLayout(NamedTuple):
    """Whether the fleet has several named sites, and whether any of its pairs leaves a site."""

    has_several_sites: bool = False
    has_crossing_pairs: bool = False

    @classmethod
    def of(cls, site_pairs: Collection[tuple[str, str]]) -> SiteLayout:
        named = {site for sites in site_pairs for site in sites if site}
        return cls(len(named) > 1, any(_crosses(*sites) for sites in site_pairs))

    def wide_places(self, x: str, y: str) -> list[Place]:
        """Return the places, other than its two nodes, that contain a pair between the sites `x` and `y`."""
        named = sorted({x, y} - {""})
        places: list[Place] = [("fleet", "")]
        places += [("site", site) for site in named if self.has_several_sites]
        return [*places, ("sites", "--".join(named))] if len(named) == 2 else places

    def is_evidence(self, x: str, y: str) -> bool:
        """Return whether such a pair counts towards its wide places. A LAN keeps working while its line is down."""
        return _crosses(x, y) or not self.has_crossing_pairs


def _crosses(x: str, y: str) -> bool:
    # A node without a site counts as being in a site of its own.
    return x != y or not x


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
    def _sizes(self) -> Counter[Place]:
        return self._count(self._all_pairs())

    @cached_property
    def _layout(self) -> SiteLayout:
        return SiteLayout.of({(self._site_of(a), self._site_of(b)) for a, b in self._all_pairs()})

    def groups(self, pairs: Collection[Pair], explained: Iterable[Pair] = ()) -> list[Group]:
        """Split `pairs` into groups by probable cause.

        Causes of the same kind are merged. For example, the pairs of two failed nodes form a single group.

        The pairs in `explained` fail for another reason, so they count neither for nor against a place. Nor do the
        pairs of a cause that has already been found.
        """
        remaining = sorted(pairs)
        left_out = self._count(explained)
        by_scope: dict[FaultScope, tuple[list[str], list[Pair]]] = {}
        for _ in range(_MAX_ROUNDS):
            counts = self._count(remaining) if len(remaining) > 1 else {}
            failed = {
                place: count
                for place, count in counts.items()
                if has_failed(count, self._sizes[place] - left_out[place])
            }
            ranked = sorted(failed, key=lambda place: (-counts[place], _NARROWEST_FIRST.index(place[0]), place[1]))
            best = next((place for place in ranked if self._stands_out(place, remaining, failed)), None)
            if best is None:
                break
            scope, target = best
            targets, members = by_scope.setdefault(scope, ([], []))
            targets += [target] if target else []
            matched = {pair for pair in remaining if (scope, target) in self._places(pair)}
            members += sorted(matched)
            left_out += self._count(matched)
            remaining = [pair for pair in remaining if pair not in matched]
        shared = [Group(scope, tuple(sorted(targets)), members) for scope, (targets, members) in by_scope.items()]
        return [*shared, pair_by_pair(remaining)] if remaining else shared

    def _stands_out(self, place: Place, pairs: list[Pair], failed: Mapping[Place, int]) -> bool:
        """Return false for a node or site if the other end of each of its `pairs` explains just as many failures."""
        scope, target = place
        if scope not in ("node", "site"):
            return True
        ends = ({*(pair if scope == "node" else map(self._site_of, pair))} for pair in pairs)
        others = (other for both in ends if target in both for other in both - {target})
        return any(failed.get((scope, other), 0) < failed[place] for other in others)

    def is_complete(self, group: Group) -> bool:
        """Return whether the group has all pairs of the places that it names."""
        counts = self._count(group.pairs)
        places = ((group.scope, target) for target in group.targets or ("",))
        return all(counts[place] >= self._sizes[place] for place in places)

    def _count(self, pairs: Iterable[Pair]) -> Counter[Place]:
        return Counter(place for pair in pairs for place in self._places(pair, as_evidence=True))

    def _places(self, pair: Pair, *, as_evidence: bool = False) -> list[Place]:
        x, y = map(self._site_of, pair)
        wide = self._layout.wide_places(x, y) if not as_evidence or self._layout.is_evidence(x, y) else []
        return [("node", pair[0]), ("node", pair[1]), *wide]
