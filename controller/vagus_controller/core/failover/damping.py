"""Flap damping: keeps a pair from switching back and forth when a path is unstable.

There are two mechanisms. `suppress`, `reuse`, `half_life_s`, `longest_s` and `longest_hold_s` are settings in
`config.DampingConfig`.

The first mechanism is a penalty for each pair, as in RFC 2439:

- Every automatic move of the pair adds to the penalty. The penalty also grows if the primary path fails again while the
  pair is waiting to fail back. The penalty for a move that fails its trial is taken back.
- The penalty halves every `half_life_s` seconds.
- When the penalty rises above `suppress`, the pair is "damped". The pair stays damped until the penalty falls below
  `reuse`. The penalty has a maximum, so this fall takes at most `longest_s` seconds.
- A damped pair does not fail back, and does not leave a path that still works. But a damped pair may always leave a
  dead path. While etcd has no quorum, two etcd members may also leave an impaired path.

The second mechanism handles slower flapping. Before a pair fails back, the primary path must be healthy for a time,
called the hold time. If the pair fails over again within `longest_hold_s` after a failback, the hold time doubles. The
hold time grows to at most `longest_hold_s`. If the pair stays on the primary path for longer than `longest_hold_s`, the
hold time returns to the configured value.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.fleet.fleet import Pair

# The penalties for a move and for a failure of the primary path. BGP routers use the same two values for a withdrawn
# route and for a changed route (RFC 7196).
MOVE_PENALTY: Final = 1000.0
FAILURE_PENALTY: Final = 500.0
# A penalty below this value is treated as zero.
_MIN_PENALTY: Final = 1.0
# The wait before a failback doubles when a pair flaps. If the configured wait is shorter than this many seconds, the
# doubling starts from this value instead. Otherwise a configured wait of zero would never grow.
_MIN_DOUBLED_S: Final = 1.0
# The wait doubles at least this often if the primary path flips between direct and relayed: 32 minutes by default.
_FLIPPING_DOUBLINGS: Final = 5
# The largest exponent that this module passes to `math.exp2`. No setting needs more, and the result cannot overflow.
_MAX_DOUBLINGS: Final = 60.0


class SavedDamping(Struct, frozen=True, kw_only=True):
    """A pair's flap damping state, in the form that is saved across restarts.

    `home_s` is the number of seconds since the pair automatically moved back to its primary path. `home_s` is None
    while the pair is on another path.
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
    settings: config.DampingConfig


class _PairPenalty:
    __slots__ = ("at", "doublings", "failback_at", "penalty", "suppressed", "suppressed_before_move")

    def __init__(self, now: float) -> None:
        # The pair's flap penalty as of the time `at`. The current penalty is lower, because penalties decay.
        self.penalty = 0.0
        self.at = now
        self.suppressed = self.suppressed_before_move = False
        self.doublings = 0
        self.failback_at: float | None = None


class FlapDamper:
    def __init__(self, settings: config.DampingConfig, failback_hold_s: float) -> None:
        self._penalties: dict[Pair, _PairPenalty] = {}
        self.reconfigure(settings, failback_hold_s)

    def reconfigure(self, settings: config.DampingConfig, failback_hold_s: float) -> None:
        """Apply new settings and keep the existing penalties."""
        self._settings = settings
        self._hold_s = failback_hold_s
        self._max_penalty = max_penalty(settings)

    def on_move(self, pair: Pair, now: float, *, to_primary: bool) -> None:
        """Add the penalty for an automatic move. `to_primary` is true for a failback to the primary path."""
        was_suppressed = self.reusable_in(pair, now) > 0
        state = self._add_penalty(pair, MOVE_PENALTY, now)
        state.suppressed_before_move = was_suppressed
        if to_primary:
            state.failback_at = now
        elif state.failback_at is not None:
            held_s = now - state.failback_at
            state.doublings = state.doublings + 1 if held_s < self._settings.longest_hold_s else 0
            state.failback_at = None

    def on_failback_rolled_back(self, pair: Pair, now: float) -> None:
        """Take back the flap penalty for a failback that was rolled back. `trials.py` limits the retries instead."""
        state = self._penalties.get(pair)
        if state is not None and state.failback_at is not None:
            state.failback_at = None
            self._refund_move(state, now)

    def on_failover_rolled_back(self, pair: Pair, now: float) -> None:
        """Take back the flap penalty for a failover that was rolled back.

        The pair will try again during the same outage. The second attempt must not count as flapping.
        """
        if (state := self._penalties.get(pair)) is not None:
            self._refund_move(state, now)

    def on_primary_failed(self, pair: Pair, now: float) -> None:
        """Add the penalty for a primary path that failed again while the pair was waiting to fail back."""
        self._add_penalty(pair, FAILURE_PENALTY, now)

    def on_primary_flips(self, pair: Pair) -> None:
        """Lengthen the hold time at once, because the primary path keeps falling back to a relay."""
        if (state := self._penalties.get(pair)) is not None and state.failback_at is None:
            state.doublings = max(state.doublings, _FLIPPING_DOUBLINGS)

    def penalty(self, pair: Pair, now: float) -> float:
        state = self._penalties.get(pair)
        return 0.0 if state is None else self._decayed(state, now)

    def reusable_in(self, pair: Pair, now: float) -> float:
        """Return the seconds until the pair's damping ends, or 0 if it is not damped."""
        state = self._penalties.get(pair)
        if state is None or not state.suppressed:
            return 0.0
        penalty, reuse = self._decayed(state, now), self._settings.reuse
        return self._settings.half_life_s * math.log2(penalty / reuse) if penalty > reuse else 0.0

    def hold_s(self, pair: Pair) -> float:
        """Return how many seconds the primary path must be healthy before the pair fails back."""
        state = self._penalties.get(pair)
        if state is None or not state.doublings:
            return self._hold_s
        doubled = max(self._hold_s, _MIN_DOUBLED_S) * math.exp2(min(state.doublings, _MAX_DOUBLINGS))
        return max(min(doubled, self._settings.longest_hold_s), self._hold_s)

    def flaps(self, pair: Pair, now: float) -> Flaps:
        penalty, left_s = self.penalty(pair, now), self.reusable_in(pair, now)
        return Flaps(penalty if left_s or penalty >= _MIN_PENALTY else None, left_s, self._settings)

    def snapshot(self, now: float) -> dict[Pair, SavedDamping]:
        """Return the damping state to save across a restart, with times converted to durations."""
        for pair in [pair for pair, state in self._penalties.items() if self._is_expired(state, now)]:
            del self._penalties[pair]
        return {
            pair: SavedDamping(
                penalty=self._decayed(state, now),
                suppressed=state.suppressed,
                doublings=state.doublings,
                home_s=now - state.failback_at if state.failback_at is not None else None,
            )
            for pair, state in self._penalties.items()
        }

    def restore(self, damped: dict[Pair, SavedDamping], now: float) -> None:
        """Restore saved damping state.

        Penalties do not decay while the controller is stopped, because the controller cannot know whether the links
        were stable during that time.
        """
        for pair, saved in damped.items():
            state = self._penalties[pair] = _PairPenalty(now)
            state.penalty = min(max(saved.penalty, 0.0), self._max_penalty)
            state.suppressed = saved.suppressed
            state.doublings = max(saved.doublings, 0)
            state.failback_at = now - saved.home_s if saved.home_s is not None else None

    def _add_penalty(self, pair: Pair, penalty: float, now: float) -> _PairPenalty:
        state = self._penalties.get(pair)
        if state is None:
            state = self._penalties[pair] = _PairPenalty(now)
        previous = self._decayed(state, now)
        state.penalty = min(previous + penalty, self._max_penalty)
        state.at = now
        state.suppressed = (state.suppressed and previous > self._settings.reuse) or (
            state.penalty > self._settings.suppress
        )
        return state

    def _refund_move(self, state: _PairPenalty, now: float) -> None:
        state.penalty, state.at = max(self._decayed(state, now) - MOVE_PENALTY, 0.0), now
        state.suppressed = state.suppressed_before_move or state.penalty > self._settings.suppress

    def _decayed(self, state: _PairPenalty, now: float) -> float:
        return state.penalty * math.exp2(-(now - state.at) / self._settings.half_life_s)

    def _is_expired(self, state: _PairPenalty, now: float) -> bool:
        if self._decayed(state, now) >= _MIN_PENALTY:
            return False
        # The penalty is now almost zero. But `state` also counts how often the wait before a failback has doubled, and
        # the count may still be needed. While the pair is on a backup path, the count sets the wait for the next
        # failback. After a failback, keep the count for `longest_hold_s`, because a failover in that time doubles the
        # wait again.
        if state.failback_at is None:
            return not state.doublings
        return now - state.failback_at >= self._settings.longest_hold_s


def max_penalty(settings: config.DampingConfig) -> float:
    """Return the highest penalty that a pair can have. This penalty decays to `reuse` in `longest_s` seconds."""
    return settings.reuse * math.exp2(min(settings.longest_s / settings.half_life_s, _MAX_DOUBLINGS))
