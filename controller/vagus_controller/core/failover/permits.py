"""Decides which pairs have a permit to fail over without asking the controller.

The controller gives permits in advance. With a permit, the two agents of a pair leave a dead path by themselves. A pair
has a permit whenever no check in `guards.py` would block that move.

Permits stay valid when the controller loses contact with the fleet, because the agents act on their own measurements.

The permission to copy packets to a standby path is wider. Copies move no route, so the limit on moves, trials and
back-offs do not withdraw it. Only an operator does: with a pause, a maintenance window or a setting.
"""

from __future__ import annotations

from typing import NamedTuple

from vagus_controller.core.failover.guards import GuardContext, held_nodes, move_limit
from vagus_controller.core.fleet.fleet import Pair


class Permits(NamedTuple):
    """The pairs whose agents may currently leave a dead path by themselves.

    If `granted` is false, no pair has this permission. If `granted` is true, every pair has the permission, with two
    exceptions: the pairs in `backing_off`, and the pairs that include a node in `held`.
    """

    granted: bool = False
    held: frozenset[str] = frozenset()
    backing_off: frozenset[Pair] = frozenset()
    # True if the failover mode is "auto". Even in this mode, `granted` is false if the limit on automatic moves would
    # not allow all pairs to fail over at once.
    automatic: bool = False

    def covers(self, pair: Pair) -> bool:
        return self.granted and self.would_fail_over(pair)

    def would_fail_over(self, pair: Pair) -> bool:
        """Return whether the controller would automatically move the pair if the pair's path failed."""
        return self.allows_copies(pair) and pair not in self.backing_off

    def allows_copies(self, pair: Pair) -> bool:
        """Return whether the pair's agents may copy packets to a standby path."""
        return self.automatic and self.held.isdisjoint(pair)


def grant(context: GuardContext, backing_off: frozenset[Pair]) -> Permits:
    """Compute which pairs may leave a dead path without asking.

    `backing_off` holds the pairs that are waiting to retry a path after a failed move.
    """
    if context.settings.mode != "auto":
        return Permits()
    # All pairs may fail over at the same moment. The limit on automatic moves must therefore allow one more move for
    # every pair.
    granted = context.moves + context.fleet.count_movable_pairs() <= move_limit(context)
    return Permits(granted, held_nodes(context), backing_off, automatic=True)
