"""Lets the core skip an evaluation whose result cannot have changed.

A result stays valid while its *inputs* are the same and none of its *timers* is due. Code that changes an input never
has to invalidate a result, because the inputs are compared before each use.

A result is kept only for states that are listed as steady. Any other state, including a newly added one, is evaluated
every time. `tests/sim/test_skipping.py` checks that the controller does exactly the same without skipping.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")

# A result expires this many seconds early, because `now < start + limit` and `now - start < limit` round differently.
_ROUNDING_S: Final = 1e-6


class Results(Generic[K, V]):
    """The last result for each subject, with the inputs that it came from and the time at which it expires."""

    def __init__(self) -> None:
        self._kept: dict[K, tuple[tuple[object, ...], float, V]] = {}

    def get(self, subject: K, inputs: tuple[object, ...], now: float) -> V | None:
        """Return the subject's result if it is still valid, or None if the subject must be evaluated."""
        kept = self._kept.get(subject)
        return kept[2] if kept is not None and now < kept[1] and kept[0] == inputs else None

    def keep(self, subject: K, inputs: tuple[object, ...], until: float, result: V) -> None:
        """Keep `result` for `inputs`. `until` is the monotonic time at which the first timer is due."""
        self._kept[subject] = inputs, until - _ROUNDING_S, result

    def retain(self, exists: Callable[[K], bool]) -> None:
        self._kept = {subject: kept for subject, kept in self._kept.items() if exists(subject)}
