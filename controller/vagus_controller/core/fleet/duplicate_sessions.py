"""Detects two agents that use the same node name.

A session is one run of an agent process. If a replaced session sends a new message after its successor has reported,
both agents are running. A broker allows one client per name, so the two disconnect each other, reconnect after a pause
and report in turns.

A message from an earlier session can also arrive late, or be replayed from a broker's older saved state. A duplicate is
therefore certain only after three turns, or when the old session resumes its sequence while the new one is silent. A
machine never returns to an earlier boot ID, so alternating boot IDs mean a duplicate and not a reboot.
"""

from __future__ import annotations

import math
from typing import Final

# A duplicate is certain after the replaced session has alternated with the current one this many times. The count
# restarts after `_WITHIN_S` without a message from the replaced session.
_ENOUGH: Final = 3
_WITHIN_S: Final = 60.0
# A duplicate is over once the second agent has been silent this long; an agent waits at most 5 s between reconnects.
# The time grows to twice the gap between its turns, because each agent may be on a different broker and only
# occasionally retry a preferred one.
_LEAST_S: Final = 20.0
_MOST_S: Final = 100.0
_INTERVALS: Final = 4.0


class DuplicateSessions:
    """Tracks the evidence that two agents use one node's name.

    `heard_at` is when the replaced session last sent a new message. `spoke` is true if that was the node's latest
    message. `two_machines` is true if the agents run on different machines.
    """

    __slots__ = ("_lasts_s", "_sure", "_turns", "heard_at", "spoke", "two_machines")

    def __init__(self) -> None:
        self.heard_at = -math.inf
        self.spoke = False
        self.two_machines = False
        self._turns = 0
        self._sure = False
        self._lasts_s = _LEAST_S

    def heard(self, since: float, other_boot: bool, now: float) -> bool:
        """Record a message from the replaced session and return whether a duplicate is certain.

        `since` is the time at which the current session took over.
        """
        if now - self.heard_at > max(_WITHIN_S, self._lasts_s):
            self._turns, self._sure, self._lasts_s = 0, False, _LEAST_S
        gap = now - max(self.heard_at, since)
        self._lasts_s = min(max(self._lasts_s, 2 * gap), _MOST_S)
        self._turns += not self.spoke
        self._sure = self._sure or self._turns >= _ENOUGH
        self.spoke, self.heard_at = True, now
        self.two_machines = other_boot
        return self._sure

    def believed(self) -> None:
        """Mark the duplicate as certain: the replaced session has resumed while the current one is silent."""
        self.spoke, self._sure = False, True

    def last(self, interval_s: float, now: float) -> bool:
        """Return whether two agents are still using the name."""
        return self._sure and now - self.heard_at <= max(self._lasts_s, _INTERVALS * interval_s)
