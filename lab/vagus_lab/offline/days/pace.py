"""A timer that slows down while nothing happens, so that calm days cost little CPU time."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from vagus_lab.offline.modelled_agent import AgentWorld


class SlowingTimer:
    """Calls `call` with the longest time until the next call.

    `periods` maps the seconds since the last `wake` to the period from then on. The calls fall on multiples of the
    period, plus `phase_s`, so that many timers fire together.
    """

    def __init__(
        self, world: AgentWorld, periods: Mapping[int, int], call: Callable[[float], None], phase_s: float
    ) -> None:
        self._world, self._periods, self._call, self._phase_s = world, periods, call, phase_s
        self._woken_at = 0.0
        self._period_s = self._generation = 0

    def wake(self) -> None:
        """Fire now and return to the shortest period, unless the timer already has that period."""
        self._woken_at = self._world.now
        if self._period_s != self._periods[0]:
            self._generation += 1
            self._fire(self._generation)

    def _fire(self, generation: int) -> None:
        if generation != self._generation:
            return
        now = self._world.now
        self._period_s = max(period for calm_s, period in self._periods.items() if now - self._woken_at >= calm_s)
        self._world.after(self._period_s - round(now - self._phase_s, 6) % self._period_s, self._fire, generation)
        self._call(self._period_s)
