"""Rates how much of a pair's real traffic a link carries. Agents and controllers compare paths on this scale."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from vagus_protocol.messages import LinkState

# The link states in which a node receives replies to its probes.
ALIVE: Final = (LinkState.UP, LinkState.DEGRADED)

# Lost large probes suggest an MTU black hole, but on a lossy link a few in a row may be lost by chance. So they count
# only while overall packet loss is at most `_SOME_LOSS`. Once no large probe has passed for `_LONG_S` seconds, chance
# is unlikely, and they count up to an overall loss of `_HEAVY_LOSS`.
_SOME_LOSS, _HEAVY_LOSS = 0.1, 0.5
_LONG_S: Final = 60.0


class Usability(IntEnum):
    """How usable a link is, from worst to best.

    When a path is unusable, traffic moves to the best path that still answers probes, provided that it rates higher.
    """

    DEAD = 0
    # There is no recent reply, but the link is not known to be dead. Traffic neither leaves the path nor moves to it.
    UNPROVEN = 1
    # Probes pass, but the kernel sends real traffic to another interface, no matter which path vagus chooses.
    DIVERTED = 2
    # Only small packets pass.
    BLACK_HOLE = 3
    # Established connections pass, but new connections to some ports do not.
    BLOCKED = 4
    PROVEN = 5

    @property
    def unusable(self) -> bool:
        return self not in (Usability.UNPROVEN, Usability.PROVEN)


def is_black_hole(large_lost_s: float | None, loss_10s: float | None) -> bool:
    """Return whether large probes are lost because of their size rather than general packet loss."""
    return large_lost_s is not None and (loss_10s or 0.0) <= (_SOME_LOSS if large_lost_s < _LONG_S else _HEAVY_LOSS)


def ceiling(black_hole: bool, blocked_ports: Sequence[int]) -> Usability:
    """Return the best rating that a link can have, given the results of its large probes and port checks."""
    if black_hole:
        return Usability.BLACK_HOLE
    return Usability.BLOCKED if blocked_ports else Usability.PROVEN
