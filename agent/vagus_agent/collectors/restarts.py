"""Decides from systemd's restart counter whether a service keeps restarting."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

# A service is in a restart loop once this many readings within `WINDOW_S` seconds have shown new restarts. They must
# span `_MIN_SPAN_S`, because a healthy service may fail a few times in a row while it waits for the network.
_MIN_READINGS: Final = 3
WINDOW_S: Final = 3600.0
_MIN_SPAN_S: Final = 110.0
# The loop is over when the service has run for this many times its longest recent time between restarts.
_STABLE_FACTOR: Final = 3


class RestartHistory:
    """The automatic restarts of one service. `count` is the latest value of its property NRestarts."""

    def __init__(self, count: int) -> None:
        self.count = count
        self._times: list[float] = []

    @property
    def has_recent_restart(self) -> bool:
        return bool(self._times)

    def observe(self, count: int, now: float) -> None:
        # `systemctl restart` resets the counter, which does not show yet that the service is repaired.
        if count not in (0, self.count):
            self._times.append(now)
        self.count = count
        self._times = [at for at in self._times if now - at <= WINDOW_S]
        if len(self._times) >= _MIN_READINGS:
            longest_s = max(later - earlier for earlier, later in pairwise(self._times[-5:]))
            if now - self._times[-1] > _STABLE_FACTOR * longest_s:
                self._times = []

    @property
    def is_looping(self) -> bool:
        if len(self._times) < _MIN_READINGS:
            return False
        # Leave out the longest pause, so that two short bursts of restarts do not count as one long loop.
        pauses = [later - earlier for earlier, later in pairwise(self._times)]
        return sum(pauses) - max(pauses) >= _MIN_SPAN_S
