"""How much of a pair's real traffic a link carries: the one scale by which agents and controllers compare paths."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from vagus_protocol.messages import LinkState

# States in which an end gets replies.
ALIVE: Final = (LinkState.UP, LinkState.DEGRADED)

# Where small packets are lost too, a few large ones in a row may be lost by chance, but not all for a minute.
_SOME_LOSS, _HEAVY_LOSS = 0.1, 0.5
_LONG_S: Final = 60.0


class Usability(IntEnum):
    """From worst to best. Traffic leaves an `unusable` path for the best one that answers, if that is better."""

    DEAD = 0
    # No recent reply: no reason to leave it, and none to go there.
    UNPROVEN = 1
    # Only probes pass: the kernel sends traffic elsewhere, whichever path is chosen.
    DIVERTED = 2
    # Only small packets pass.
    BLACK_HOLE = 3
    # Established connections pass; new ones to some ports do not.
    BLOCKED = 4
    PROVEN = 5

    @property
    def unusable(self) -> bool:
        return self not in (Usability.UNPROVEN, Usability.PROVEN)


def is_black_hole(large_lost_s: float | None, loss_10s: float | None) -> bool:
    """Whether large probes are lost because of their size."""
    return large_lost_s is not None and (loss_10s or 0.0) <= (_SOME_LOSS if large_lost_s < _LONG_S else _HEAVY_LOSS)


def ceiling(black_hole: bool, blocked_ports: Sequence[int]) -> Usability:
    """The most that a link can be, by what one end knows beyond its ordinary probes."""
    if black_hole:
        return Usability.BLACK_HOLE
    return Usability.BLOCKED if blocked_ports else Usability.PROVEN
