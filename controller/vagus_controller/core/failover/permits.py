"""Permits, which let both ends of a pair leave a dead path without waiting for the controller.

A pair has a permit whenever no guard would block its urgent move. The controller's own loss of contact does not
withdraw permits, because the agents act on their own measurements.
"""

from __future__ import annotations

from typing import NamedTuple

from vagus_controller.core.failover.guards import GuardContext, is_held, move_limit
from vagus_controller.core.fleet.fleet import Pair


class Permits(NamedTuple):
    """The current permits.

    If `granted` is true, every pair has a permit, except the pairs in `backing_off` and those with a node in `held`.
    """

    granted: bool = False
    held: frozenset[str] = frozenset()
    backing_off: frozenset[Pair] = frozenset()
    # True if the failover mode is "auto", even while the limit on moves withdraws the permits.
    automatic: bool = False

    def covers(self, pair: Pair) -> bool:
        return self.granted and self.would_fail_over(pair)

    def would_fail_over(self, pair: Pair) -> bool:
        """Return whether the controller would move the pair off a dead path by itself."""
        return self.automatic and self.held.isdisjoint(pair) and pair not in self.backing_off


def grant(context: GuardContext, backing_off: frozenset[Pair]) -> Permits:
    """Compute the current permits. `backing_off` holds the pairs with a path that recently failed a trial."""
    if context.settings.mode != "auto":
        return Permits()
    # All pairs may use their permits at once, so the limit on moves must have room for all of them.
    granted = context.moves + len(context.fleet.pairs()) <= move_limit(context)
    held = frozenset(node for node in context.fleet.nodes if is_held(context, node))
    return Permits(granted, held, backing_off, automatic=True)
