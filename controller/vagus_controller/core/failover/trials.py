"""Which paths failed their trials, and when they may be tried again: after 10 s, doubled by every further failure; but
within a minute where the pair is on a dead path meanwhile."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from vagus_controller.core.failover.decision import FailedTrial
from vagus_controller.core.fleet.fleet import Pair

_RETRY_S: Final = 10.0
_MOST_RETRY_S: Final = 600.0
# By who has nothing to lose.
_MOST_RETRY_OF_DEAD_S: Final = 60.0
# _RETRY_S doubled so often is beyond _MOST_RETRY_S.
_MOST_DOUBLINGS: Final = 6


def retry_s(failures: int) -> float:
    """How long to wait after so many failures in a row."""
    return min(_RETRY_S * 2.0 ** min(failures - 1, _MOST_DOUBLINGS), _MOST_RETRY_S)


class _Failed(Struct, frozen=True):
    """Failures in a row, the last of them at `at`."""

    count: int
    at: float
    reason: str

    def until(self, dead: bool = False) -> float:
        return self.at + min(retry_s(self.count), _MOST_RETRY_OF_DEAD_S if dead else _MOST_RETRY_S)


class Trials:
    def __init__(self) -> None:
        self._failed: dict[tuple[Pair, str], _Failed] = {}

    def failed(self, pair: Pair, path: str, reason: str, now: float) -> None:
        before = self._failed.get((pair, path))
        self._failed[pair, path] = _Failed(before.count + 1 if before is not None else 1, now, reason)

    def succeeded(self, pair: Pair, path: str) -> None:
        self._failed.pop((pair, path), None)

    def backing_off(self, now: float) -> frozenset[Pair]:
        """The pairs with a path that they may not try now, even to leave a dead one."""
        return frozenset(pair for (pair, _), failed in self._failed.items() if now < failed.until(dead=True))

    def last_failure(self, pair: Pair, path: str, now: float, *, dead: bool) -> FailedTrial | None:
        """None when no trial failed since the last that succeeded. `dead`: the path in use is unusable."""
        failed = self._failed.get((pair, path))
        if failed is None:
            return None
        return FailedTrial(failed.count, now - failed.at, max(failed.until(dead) - now, 0.0), failed.reason)
