"""Detects two agents that use the same node name.

Each run of an agent process is a session, and has its own session ID. When an agent restarts, a new session replaces
the old session, and the old session sends nothing more. If the old session does send new messages, two agents are
running.

A broker allows only one client per name. Two agents with the same name therefore disconnect each other. Each agent
reconnects after a pause, so the two sessions take turns to report.

One message from the old session proves nothing. The message may have been delayed, or the broker may have restored the
message from its saved state. A duplicate is certain in only two cases:

- The two sessions have taken turns three times.
- The new session is silent, and the old session continues with its next sequence numbers.

The two sessions may also report different boot IDs. A machine never returns to an earlier boot ID, so boot IDs that
alternate mean two machines and not a reboot.
"""

from __future__ import annotations

import math
from typing import Final

# When the old session and the current session have taken turns to report this many times, two agents certainly share
# the name. The count restarts if the old session sends nothing for `_WITHIN_S` seconds.
_MIN_ALTERNATIONS: Final = 3
_WITHIN_S: Final = 60.0
# The name conflict counts as over once the second agent has been silent for `_MIN_TIMEOUT_S`. An agent waits at most 5
# s between reconnects, so a running agent would normally have reported by then.
#
# The second agent appears less often if the two agents use different brokers. They then collide only when one agent
# retries its preferred broker. In that case, the timeout grows to twice the time between the second agent's
# appearances.
_MIN_TIMEOUT_S: Final = 20.0
_MAX_TIMEOUT_S: Final = 100.0
_TIMEOUT_INTERVALS: Final = 4.0


class DuplicateSessions:
    """Tracks the evidence that two agents use one node's name.

    `seen_at` is the time of the last new message from the old session (the agent run that was replaced). `sent_last` is
    true if the current session has sent nothing since that message. `two_machines` is true if the agents run on
    different machines.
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
        """Record a new message from an agent process that seemed to have been replaced.

        Return whether two agents certainly share the name. `since` is the time at which the newer agent process took
        over.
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
        """Record that two agents certainly share the name: the older one reports again, and the newer one is silent."""
        self.sent_last, self._confirmed = False, True

    def is_active(self, interval_s: float, now: float) -> bool:
        """Return whether two agents are still using the name."""
        return self._confirmed and now - self.seen_at <= max(self._timeout_s, _TIMEOUT_INTERVALS * interval_s)
