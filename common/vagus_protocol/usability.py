"""Rates how well a link can carry a pair's real traffic.

Agents and controllers use the same ratings when they compare paths.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from vagus_protocol.messages import LinkState

# The link states in which a node receives replies to its probes.
ALIVE: Final = (LinkState.UP, LinkState.DEGRADED)

# An MTU black hole is a link that drops large packets but passes small packets. Lost large probes suggest a black hole,
# but a lossy link can also lose a few in a row by chance. A link therefore counts as a black hole only if its overall
# packet loss is at most `_SOME_LOSS`. After `_LONG_S` seconds without a successful large probe, chance is unlikely, and
# the limit rises to `_HEAVY_LOSS`.
_SOME_LOSS, _HEAVY_LOSS = 0.1, 0.5
_LONG_S: Final = 60.0


class Usability(IntEnum):
    """How usable a link is, from worst to best.

    When the current path is unusable, vagus looks for the best path that still answers probes. Traffic moves only if
    that path has a higher rating than the current path.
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
    """Return whether a link loses full-size probes because of their size, and not because of general packet loss."""
    return large_lost_s is not None and (loss_10s or 0.0) <= (_SOME_LOSS if large_lost_s < _LONG_S else _HEAVY_LOSS)


def ceiling(black_hole: bool, blocked_ports: Sequence[int]) -> Usability:
    """Return the best rating that a link can have if it drops large packets (`black_hole`) or has blocked ports."""
    if black_hole:
        return Usability.BLACK_HOLE
    return Usability.BLOCKED if blocked_ports else Usability.PROVEN
