"""Permits: the controller's advance permission for the agents of a pair to leave a dead path by themselves.

A pair has a permit whenever no check in `guards.py` would block such a move. Permits stay valid when the controller
loses contact with the fleet, because the agents act on their own measurements.
"""

from __future__ import annotations

from typing import NamedTuple

from vagus_controller.core.failover.guards import GuardContext, is_held, move_limit
from vagus_controller.core.fleet.fleet import Pair


class Permits(NamedTuple):
    """The pairs whose agents may currently leave a dead path by themselves.

    If `granted` is true, that is every pair except those in `backing_off` and those with a node in `held`.
    """

    granted: bool = False
    held: frozenset[str] = frozenset()
    backing_off: frozenset[Pair] = frozenset()
    # True if the failover mode is "auto". `granted` is stricter: it also needs room under the limit on automatic moves.
    automatic: bool = False

    def covers(self, pair: Pair) -> bool:
        return self.granted and self.would_fail_over(pair)

    def would_fail_over(self, pair: Pair) -> bool:
        """Return whether the controller would move the pair off a dead path by itself."""
        return self.automatic and self.held.isdisjoint(pair) and pair not in self.backing_off


def grant(context: GuardContext, backing_off: frozenset[Pair]) -> Permits:
    """Compute which pairs may leave a dead path without asking.

    `backing_off` holds the pairs that are waiting to retry a path after a failed move.
    """
    if context.settings.mode != "auto":
        return Permits()
    # All pairs may fail over at the same moment, so the limit on automatic moves must have room for all of them.
    granted = context.moves + len(context.fleet.pairs()) <= move_limit(context)
    held = frozenset(node for node in context.fleet.nodes if is_held(context, node))
    return Permits(granted, held, backing_off, automatic=True)
