"""Alert thresholds for nodes and links.

Operators can set a threshold for the whole fleet, for a site or for a node. A node's value overrides the site's value,
and a site's value overrides the fleet's value. Thresholds only raise alerts. They never move traffic.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from vagus_controller.config import Threshold
from vagus_controller.models.names import name_key

# Threshold values, with the same keys as `metrics.LIMITS`.
Limits = Mapping[str, float]
NO_LIMITS: Final[Limits] = {}


class Thresholds:
    """Resolves the thresholds that apply to a node or link. `site_of` returns a node's site."""

    def __init__(self, settings: tuple[Threshold, ...], site_of: Callable[[str], str]) -> None:
        self._site_of = site_of
        self.reconfigure(settings)

    def reconfigure(self, settings: tuple[Threshold, ...]) -> None:
        self._by_scope: dict[tuple[str, str], Threshold] = {
            (setting.scope, name_key(setting.target)): setting for setting in settings
        }
        self._cache: dict[tuple[str, str], Limits] = {}

    def for_node(self, node: str) -> Limits:
        if not self._by_scope:
            return NO_LIMITS
        site = self._site_of(node)
        limits = self._cache.get((node, site))
        if limits is None:
            limits = self._cache[node, site] = self._resolve(node, site)
        return limits

    def for_pair(self, a: str, b: str) -> Limits:
        """Return the limits for the links between two nodes. If the nodes' limits differ, the lower one applies."""
        if not self._by_scope:
            return NO_LIMITS
        first, second = self.for_node(a), self.for_node(b)
        return {**first, **{key: min(value, first.get(key, value)) for key, value in second.items()}}

    def _resolve(self, node: str, site: str) -> Limits:
        widest_first = (("fleet", ""), ("site", name_key(site)), ("node", node))
        tables = [self._by_scope[scope] for scope in widest_first if scope in self._by_scope]
        return {key: value for table in tables for key, value in table.limits.items()}


NO_THRESHOLDS: Final = Thresholds((), lambda _node: "")
