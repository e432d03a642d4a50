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

# Two agents certainly share the name once the old session and the current one have taken turns to report this many
# times. The count restarts after `_WITHIN_S` without a message from the old session.
_MIN_ALTERNATIONS: Final = 3
_WITHIN_S: Final = 60.0
# The name conflict counts as over once the second agent has been silent for `_MIN_TIMEOUT_S`. That is well above the
# longest time that an agent waits between reconnects (5 s).
#
# If the second agent appears less often, the timeout grows to twice the time between its appearances. This happens when
# the agents are on different brokers, and collide only when one retries its preferred broker.
_MIN_TIMEOUT_S: Final = 20.0
_MAX_TIMEOUT_S: Final = 100.0
_TIMEOUT_INTERVALS: Final = 4.0


class DuplicateSessions:
    """Tracks the evidence that two agents use one node's name.

    `seen_at` is when the replaced session last sent a new message. `sent_last` is true if that was the node's latest
    message. `two_machines` is true if the agents run on different machines.
    """

    __slots__ = ("_alternations", "_confirmed", "_timeout_s", "seen_at", "sent_last", "two_machines")

    def __init__(self) -> None:
        self.seen_at = -math.inf
        self.sent_last = False
        self.two_machines = False
        self._alternations = 0
        self._confirmed = False
        self._timeout_s = _MIN_TIMEOUT_S

    def record(self, since: float, other_boot: bool, now: float) -> bool:
        """Record a message from the old session, and return whether two agents certainly share the name.

        `since` is the time at which the current session took over.
        """
        if now - self.seen_at > max(_WITHIN_S, self._timeout_s):
            self._alternations, self._confirmed, self._timeout_s = 0, False, _MIN_TIMEOUT_S
        gap = now - max(self.seen_at, since)
        self._timeout_s = min(max(self._timeout_s, 2 * gap), _MAX_TIMEOUT_S)
        self._alternations += not self.sent_last
        self._confirmed = self._confirmed or self._alternations >= _MIN_ALTERNATIONS
        self.sent_last, self.seen_at = True, now
        self.two_machines = other_boot
        return self._confirmed

    def confirm(self) -> None:
        """Record that two agents certainly share the name: the old session is back, and the current one is silent."""
        self.sent_last, self._confirmed = False, True

    def is_active(self, interval_s: float, now: float) -> bool:
        """Return whether two agents are still using the name."""
        return self._confirmed and now - self.seen_at <= max(self._timeout_s, _TIMEOUT_INTERVALS * interval_s)
