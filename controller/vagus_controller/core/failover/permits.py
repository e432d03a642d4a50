"""Standing permits: the decision to leave a dead path, made before it dies. The two ends then need not wait for us.

A pair has one whenever no guard could hold its urgent move. Our own doubt is no such guard: the ends act on what they
see themselves.
"""

from __future__ import annotations

from typing import NamedTuple

from vagus_controller.core.failover.guards import Context, holds, most_moves
from vagus_controller.core.fleet.fleet import Pair


class Permits(NamedTuple):
    """For all pairs if `granted`, except those with a node in `held` and those in `backing_off`."""

    granted: bool = False
    held: frozenset[str] = frozenset()
    backing_off: frozenset[Pair] = frozenset()
    # The mode is "auto". This stays true when the limit of moves withdraws the permits.
    automatic: bool = False

    def cover(self, pair: Pair) -> bool:
        return self.granted and self.would_fail_over(pair)

    def would_fail_over(self, pair: Pair) -> bool:
        """Return whether the controller would move the pair off a dead path by itself."""
        return self.automatic and self.held.isdisjoint(pair) and pair not in self.backing_off


def grant(context: Context, backing_off: frozenset[Pair]) -> Permits:
    """`backing_off`: the pairs with a path that has just failed a trial."""
    if context.settings.mode != "auto":
        return Permits()
    # All pairs may use their permits at once, and that must not exceed the limit.
    granted = context.moves + len(context.fleet.pairs()) <= most_moves(context)
    held = frozenset(node for node in context.fleet.nodes if holds(context, node))
    return Permits(granted, held, backing_off, automatic=True)
