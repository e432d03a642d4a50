"""Extends node timeouts while the controller itself runs late, like "local health" in the Lifeguard paper.

An overloaded controller must not blame the nodes for its own delay. The timeouts grow at once and recover slowly.
"""

from __future__ import annotations

from typing import Final

# A tick that is more than this many seconds late means that the controller is overloaded. Each second of delay adds 1
# to the timeout multiplier, up to a total of 3. The added amount halves every `_HALF_LIFE_S`.
_LATE_S: Final = 0.5
_MAX_EXTRA: Final = 2.0
_HALF_LIFE_S: Final = 10.0


class LocalHealth:
    def __init__(self, now: float, every_s: float) -> None:
        self._interval_s = every_s
        self._at = now
        self._extra = 0.0

    def tick(self, now: float) -> float:
        """Return the multiplier for node timeouts, which is 1 if ticks are on time. Call this every `every_s`."""
        late_s, self._at = max(now - self._at - self._interval_s, 0.0), now
        decayed = self._extra * 0.5 ** ((late_s + self._interval_s) / _HALF_LIFE_S)
        self._extra = min(max(decayed, late_s if late_s > _LATE_S else 0.0), _MAX_EXTRA)
        return 1.0 + self._extra
