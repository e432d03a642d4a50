"""Gives the nodes more time to report while the controller itself is overloaded.

An overloaded controller reads reports late, and must not blame the nodes for that delay. When the controller's own
ticks run late, the timeouts for the nodes grow at once. Afterwards the timeouts shrink slowly. The Lifeguard paper
calls this idea "local health".
"""

from __future__ import annotations

from typing import Final

# If a tick is more than this many seconds late, the controller is overloaded. The timeout multiplier is normally 1.
# Each second of delay adds 1 to the multiplier, but at most `_MAX_EXTRA` is added. The added amount halves every
# `_HALF_LIFE_S` seconds.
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
