"""Decides from systemd's restart counter whether a service keeps restarting."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

# A service is in a restart loop once this many readings within `WINDOW_S` seconds have shown new restarts. They must
# span `_MIN_SPAN_S`, because a healthy service may fail a few times in a row while it waits for the network.
_MIN_READINGS: Final = 3
WINDOW_S: Final = 3600.0
_MIN_SPAN_S: Final = 110.0
# The loop is over when the service has run for this many times its longest recent time between restarts, or for
# `WINDOW_S`.
_STABLE_FACTOR: Final = 3
# A service is still restarting if it has done so within this many seconds. Docker waits for up to a minute.
_RECENT_S: Final = 90.0


class RestartHistory:
    """The automatic restarts of one service. `count` is the latest value of its property NRestarts."""

    def __init__(self, count: int) -> None:
        self.count = count
        # The time of the loop's first restart, or None without a loop.
        self.looping_since: float | None = None
        self._times: list[float] = []

    @property
    def is_looping(self) -> bool:
        return self.looping_since is not None

    @property
    def has_recent_restart(self) -> bool:
        return bool(self._times)

    def observe(self, count: int, now: float) -> None:
        # `systemctl restart` resets the counter, which does not show yet that the service is repaired.
        if count not in (0, self.count):
            self._times.append(now)
        self.count = count
        # A slow loop keeps its last readings, or it would end each time that one of them leaves the window.
        kept = self._times[-_MIN_READINGS:] if self.is_looping else []
        self._times = [at for at in self._times if now - at <= WINDOW_S or at in kept]
        if len(self._times) < _MIN_READINGS:
            return
        pauses = [later - earlier for earlier, later in pairwise(self._times)]
        if now - self._times[-1] > min(_STABLE_FACTOR * max(pauses[-4:]), WINDOW_S):
            self._times, self.looping_since = [], None
        # Leave out the longest pause, so that two short bursts of restarts do not count as one long loop.
        elif sum(pauses) - max(pauses) >= _MIN_SPAN_S:
            self._begin_loop()

    def join_loop(self, now: float) -> None:
        """Accept a shorter run of restarts as a loop, because another service has just turned out to be in one."""
        recent = [at for at in self._times if now - at <= _MIN_READINGS * _RECENT_S]
        if len(recent) >= _MIN_READINGS and now - recent[-1] <= _RECENT_S:
            self._begin_loop()

    def _begin_loop(self) -> None:
        """Date the loop by its first restart. A restart long before the others does not belong to it."""
        if self.is_looping:
            return
        since, longest_s = self._times[-1], 0.0
        for earlier in reversed(self._times[:-1]):
            if longest_s and since - earlier > max(_STABLE_FACTOR * longest_s, _MIN_SPAN_S):
                break
            since, longest_s = earlier, max(longest_s, since - earlier)
        self.looping_since = since
