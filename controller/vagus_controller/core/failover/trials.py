"""Tracks failed moves, and how long a pair must wait before it tries the same path again.

After each move, both ends verify the new path. This check is called a trial. When a trial fails, the pair waits 10 s
before it tries the path again. This wait is the backoff, and it doubles with each further failure, up to ten minutes.
While the pair's current path is dead or drops part of the traffic, the backoff is at most one minute.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from msgspec import Struct

from vagus_controller.core.failover.decision import FailedTrial
from vagus_controller.core.fleet.fleet import Pair

_RETRY_S: Final = 10.0
_MAX_RETRY_S: Final = 600.0
# The longest wait before a failed move is retried, if the pair's current path is dead. The wait is short because a
# retry cannot make things worse.
_MAX_RETRY_WHEN_DEAD_S: Final = 60.0
# After this many doublings, `_RETRY_S` exceeds `_MAX_RETRY_S`.
_MAX_DOUBLINGS: Final = 6


def retry_s(failures: int) -> float:
    """Return how many seconds a pair must wait before it retries a move that has failed `failures` times in a row."""
    return min(_RETRY_S * 2.0 ** min(failures - 1, _MAX_DOUBLINGS), _MAX_RETRY_S)


class _FailureStreak(Struct, frozen=True):
    """A move that has failed `count` times in a row. `at` is the time of the last failure."""

    count: int
    at: float
    reason: str

    def retry_at(self, dead: bool = False) -> float:
        return self.at + min(retry_s(self.count), _MAX_RETRY_WHEN_DEAD_S if dead else _MAX_RETRY_S)


class Trials:
    def __init__(self) -> None:
        self._failed: dict[tuple[Pair, str], _FailureStreak] = {}

    def record_failure(self, pair: Pair, path: str, reason: str, now: float) -> None:
        previous = self._failed.get((pair, path))
        self._failed[pair, path] = _FailureStreak(previous.count + 1 if previous is not None else 1, now, reason)

    def forget(self, pair: Pair, path: str) -> None:
        """End the backoff, because a move has succeeded or its failures no longer say anything about the path."""
        self._failed.pop((pair, path), None)

    def failures_by_node(self) -> Counter[tuple[str, str]]:
        """Count the failed moves that have not succeeded since, for each (node, path)."""
        failures: Counter[tuple[str, str]] = Counter()
        for (pair, path), failed in self._failed.items():
            failures.update({(node, path): failed.count for node in pair})
        return failures

    def backing_off(self, now: float) -> frozenset[Pair]:
        """Return the pairs that must still wait before they retry a path after a failed move.

        This method assumes that each pair's current path is dead, so the shorter limit on the wait applies.
        """
        return frozenset(pair for (pair, _), failed in self._failed.items() if now < failed.retry_at(dead=True))

    def last_failure(self, pair: Pair, path: str, now: float, *, dead: bool) -> FailedTrial | None:
        """Return the pair's last failed move to `path`, or None if no move has failed since the last successful one.

        `dead` is true if the pair's current path is unusable. The wait before a retry is then shorter.
        """
        failed = self._failed.get((pair, path))
        if failed is None:
            return None
        return FailedTrial(failed.count, now - failed.at, max(failed.retry_at(dead) - now, 0.0), failed.reason)
