"""From when on a node, or a link, needs attention: as operators set it for the fleet, a site or a node.

Of each value the narrowest counts: a node's own before its site's, and that before the fleet's. They report, and decide
nothing: no traffic moves by them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from vagus_controller.config import Threshold
from vagus_controller.names import name_key


class Limits(NamedTuple):
    """See `config.Threshold`; None: there is none."""

    load_per_core: float | None = None
    disk_used: float | None = None
    temperature_c: float | None = None
    link_loss: float | None = None
    link_rtt_s: float | None = None


NO_LIMITS: Final = Limits()


class Thresholds:
    """`site_of`: a node's site."""

    def __init__(self, settings: tuple[Threshold, ...], site_of: Callable[[str], str]) -> None:
        self._site_of = site_of
        self.reconfigure(settings)

    def reconfigure(self, settings: tuple[Threshold, ...]) -> None:
        self._set: dict[tuple[str, str], Threshold] = {(each.scope, name_key(each.target)): each for each in settings}
        self._known: dict[tuple[str, str], Limits] = {}

    def of(self, node: str) -> Limits:
        if not self._set:
            return NO_LIMITS
        site = self._site_of(node)
        found = self._known.get((node, site))
        if found is None:
            found = self._known[node, site] = self._find(node, site)
        return found

    def between(self, a: str, b: str) -> Limits:
        """Of their links: the stricter of both ends' limits."""
        if not self._set:
            return NO_LIMITS
        ends = zip(self.of(a), self.of(b), strict=True)
        return Limits(*(min((each for each in pair if each is not None), default=None) for pair in ends))

    def _find(self, node: str, site: str) -> Limits:
        order = (("node", node), ("site", name_key(site)), ("fleet", ""))
        tables = [table for key in order if (table := self._set.get(key)) is not None]
        values = ([getattr(table, name) for table in tables] for name in Limits._fields)
        return Limits(*(next((each for each in value if each is not None), None) for value in values))


NO_THRESHOLDS: Final = Thresholds((), lambda _node: "")
