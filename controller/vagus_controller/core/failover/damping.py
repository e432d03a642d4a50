"""Flap damping: keeps a pair from switching back and forth on an unstable path.

The scheme follows RFC 2439. Every move of a pair adds a penalty, and so does every failure of the primary path while
the pair is waiting to fail back. The penalty halves every half-life. Above `suppress` the pair is damped until the
penalty falls below `reuse`. The penalty is capped so that this takes at most `longest_s`.

Only moves that can wait are damped: failbacks and, while etcd has quorum, moves off a path that is not dead.

The hold time before a failback has a longer memory. If a failover follows a failback within `longest_hold_s`, the next
hold time doubles, up to `longest_hold_s`. A failback that lasts longer resets the hold time to the configured value.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.fleet.fleet import Pair

# The same scale as BGP routers use (RFC 7196): a withdrawal costs 1000 and a lesser change 500.
MOVE_PENALTY: Final = 1000.0
DEATH_PENALTY: Final = 500.0
# A penalty below this value is treated as zero.
_NOTHING: Final = 1.0
# Doubling starts from at least this hold time, because doubling zero would have no effect.
_LEAST_DOUBLED_S: Final = 1.0
# Cap on exponents of 2: larger than any setting needs, and small enough to avoid overflow.
_MOST_DOUBLINGS: Final = 60.0


class Damped(Struct, frozen=True, kw_only=True):
    """A pair's damping state in the form that is saved.

    `home_s` is the number of seconds since its automatic failback, or None while it is off the primary path.
    """

    penalty: float = 0.0
    suppressed: bool = False
    doublings: int = 0
    home_s: float | None = None


class Flaps(NamedTuple):
    """A pair's current damping status.

    `penalty` is None if the pair has no penalty. `left_s` is the time until damping ends, or 0 if the pair is not
    damped.
    """

    penalty: float | None
    left_s: float
    settings: config.Damping


class _Memory:
    __slots__ = ("at", "doublings", "home_at", "penalty", "suppressed")

    def __init__(self, now: float) -> None:
        # The penalty at time `at`, before any later decay.
        self.penalty = 0.0
        self.at = now
        self.suppressed = False
        self.doublings = 0
        self.home_at: float | None = None


class Damping:
    def __init__(self, settings: config.Damping, failback_hold_s: float) -> None:
        self._memories: dict[Pair, _Memory] = {}
        self.reconfigure(settings, failback_hold_s)

    def reconfigure(self, settings: config.Damping, failback_hold_s: float) -> None:
        """Apply new settings and keep the existing penalties."""
        self._settings = settings
        self._hold_s = failback_hold_s
        self._ceiling = ceiling(settings)

    def moved(self, pair: Pair, now: float, *, home: bool) -> None:
        """Add the penalty for an automatic move. `home` is true for a failback to the primary path."""
        memory = self._charge(pair, MOVE_PENALTY, now)
        if home:
            memory.home_at = now
        elif memory.home_at is not None:
            lasted = now - memory.home_at
            memory.doublings = memory.doublings + 1 if lasted < self._settings.longest_hold_s else 0
            memory.home_at = None

    def came_back(self, pair: Pair) -> None:
        """Record that the pair's failback was rolled back."""
        memory = self._memories.get(pair)
        if memory is not None:
            memory.home_at = None

    def did_not_leave(self, pair: Pair, now: float) -> None:
        """Refund the penalty for a failover that was rolled back.

        The next attempt belongs to the same outage and must not count as a flap.
        """
        if (memory := self._memories.get(pair)) is not None:
            memory.penalty, memory.at = max(self._decayed(memory, now) - MOVE_PENALTY, 0.0), now

    def died(self, pair: Pair, now: float) -> None:
        """Add the penalty for a primary path that failed again while the pair was waiting to fail back."""
        self._charge(pair, DEATH_PENALTY, now)

    def penalty(self, pair: Pair, now: float) -> float:
        memory = self._memories.get(pair)
        return 0.0 if memory is None else self._decayed(memory, now)

    def reusable_in(self, pair: Pair, now: float) -> float:
        """Return the seconds until the pair's damping ends, or 0 if it is not damped."""
        memory = self._memories.get(pair)
        if memory is None or not memory.suppressed:
            return 0.0
        penalty, reuse = self._decayed(memory, now), self._settings.reuse
        return self._settings.half_life_s * math.log2(penalty / reuse) if penalty > reuse else 0.0

    def hold_s(self, pair: Pair) -> float:
        """Return how many seconds the primary path must be healthy before the pair fails back."""
        memory = self._memories.get(pair)
        if memory is None or not memory.doublings:
            return self._hold_s
        doubled = max(self._hold_s, _LEAST_DOUBLED_S) * math.exp2(min(memory.doublings, _MOST_DOUBLINGS))
        return max(min(doubled, self._settings.longest_hold_s), self._hold_s)

    def flaps(self, pair: Pair, now: float) -> Flaps:
        penalty, left_s = self.penalty(pair, now), self.reusable_in(pair, now)
        return Flaps(penalty if left_s or penalty >= _NOTHING else None, left_s, self._settings)

    def snapshot(self, now: float) -> dict[Pair, Damped]:
        """Return the damping state to save across a restart, with times converted to durations."""
        for pair in [pair for pair, memory in self._memories.items() if self._is_over(memory, now)]:
            del self._memories[pair]
        return {
            pair: Damped(
                penalty=self._decayed(memory, now),
                suppressed=memory.suppressed,
                doublings=memory.doublings,
                home_s=now - memory.home_at if memory.home_at is not None else None,
            )
            for pair, memory in self._memories.items()
        }

    def restore(self, damped: dict[Pair, Damped], now: float) -> None:
        """Restore saved damping state.

        Penalties do not decay for the time that the controller was down, because the links' behaviour in that time is
        unknown.
        """
        for pair, each in damped.items():
            memory = self._memories[pair] = _Memory(now)
            memory.penalty = min(max(each.penalty, 0.0), self._ceiling)
            memory.suppressed = each.suppressed
            memory.doublings = max(each.doublings, 0)
            memory.home_at = now - each.home_s if each.home_s is not None else None

    def _charge(self, pair: Pair, penalty: float, now: float) -> _Memory:
        memory = self._memories.get(pair)
        if memory is None:
            memory = self._memories[pair] = _Memory(now)
        before = self._decayed(memory, now)
        memory.penalty = min(before + penalty, self._ceiling)
        memory.at = now
        memory.suppressed = (memory.suppressed and before > self._settings.reuse) or (
            memory.penalty > self._settings.suppress
        )
        return memory

    def _decayed(self, memory: _Memory, now: float) -> float:
        return memory.penalty * math.exp2(-(now - memory.at) / self._settings.half_life_s)

    def _is_over(self, memory: _Memory, now: float) -> bool:
        if self._decayed(memory, now) >= _NOTHING:
            return False
        # Off the primary path, the doubled hold time still applies. On it, the state matters only while another
        # failover would double the hold time.
        if memory.home_at is None:
            return not memory.doublings
        return now - memory.home_at >= self._settings.longest_hold_s


def ceiling(settings: config.Damping) -> float:
    """Return the maximum penalty, which takes `longest_s` to decay to `reuse`."""
    return settings.reuse * math.exp2(min(settings.longest_s / settings.half_life_s, _MOST_DOUBLINGS))
