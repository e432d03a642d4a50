"""Saves more than a round trip in confirming the failure of a distant link.

Normally a burst starts only after a probe has timed out. When the kernel first reports a missing answer, both ends
send an *early burst* instead of that one probe. It does not change the link's state, because the report is often a
false alarm, and any reply ends it. If its first probe times out, the link becomes suspect as usual. The link then goes
down two round trips after the report, provided that another path has answered in the meantime. The traffic may
move provisionally before that; see `traffic_wait.py`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final

from vagus_agent.links.budget import TokenBucket

# On a link with a shorter round trip, in seconds, the time saved is not worth the probes.
MIN_RTT_S: Final = 0.03
# A report counts as the first one after this many seconds without any. The kernel repeats it twice a second.
_FIRST_REPORT_AFTER_S: Final = 2.0
# A link may have this many early bursts that turn out to be needless, and then one in `_NEEDLESS_EVERY_S` seconds.
_NEEDLESS, _NEEDLESS_EVERY_S = 4, 120.0


@dataclass(slots=True)
class EarlyBurst:
    # `inf` while no early burst is running.
    started_at: float = inf
    probes_left: int = 0
    # How many seconds earlier the peer began, if it asked for this burst.
    head_start: float = 0.0
    # When the burst counts as lost. `inf` until another path has answered.
    lost_at: float = inf
    last_sent: float = -inf
    _reported_at: float = -inf
    _allowance: TokenBucket = field(default_factory=lambda: TokenBucket(_NEEDLESS, 1 / _NEEDLESS_EVERY_S))

    @property
    def running(self) -> bool:
        return self.started_at < inf

    def note_report(self, now: float) -> bool:
        """Record a report of a missing answer, and return whether it is the first one."""
        previous, self._reported_at = self._reported_at, now
        return now - previous >= _FIRST_REPORT_AFTER_S

    def has_spare(self, now: float) -> bool:
        """Return whether weak evidence may start a burst. Half of the allowance is kept for strong evidence."""
        return self._allowance.level(now) >= _NEEDLESS / 2 + 1

    def start(self, probes: int, head_start: float, now: float) -> bool:
        """Start a burst if one is allowed, and return whether it was."""
        if self.running or self._allowance.level(now) < 1:
            return False
        self.started_at, self.probes_left, self.head_start = now, probes, head_start
        return True

    def end(self, now: float, *, needless: bool) -> None:
        if not needless:
            # When traffic returns to a link that failed, the kernel still misses the old answers and reports that once.
            self._allowance.add(1, now)
        elif self.running:
            self._allowance.add(-1, now)
        self.started_at, self.probes_left, self.lost_at = inf, 0, inf
