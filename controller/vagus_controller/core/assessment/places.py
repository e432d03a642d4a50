"""Defines the places that failing pairs can have in common: a site, the line between two sites, or the fleet."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from vagus_controller.models.records import FaultScope

# A place has failed when this share of its links or nodes has a problem. The value is below 1, so that a single working
# link does not hide the common cause.
MIN_SCOPE_SHARE: Final = 0.8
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
