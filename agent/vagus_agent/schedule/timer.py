"""Runs a job often while something is happening, and rarely while the node is calm."""

from __future__ import annotations

from math import inf
from time import monotonic

from vagus_agent.schedule import ticks
from vagus_agent.schedule.periods import CALM_AFTER_S, Period


class JobTimer:
    """Times one job. A new timer is hurried, because much happens while the agent starts."""

    def __init__(self) -> None:
        self._wakeup = ticks.Wakeup()
        self._is_woken = False
        self._ran_at = monotonic()
        self._hurried_until = self._ran_at + CALM_AFTER_S

    @property
    def is_hurried(self) -> bool:
        return self._ran_at <= self._hurried_until

    def hurry(self, seconds: float = CALM_AFTER_S) -> None:
        """Use the active period for `seconds`, and for at least one run.

        The job still waits for its tick. However many events arrive, it never runs more often than that.
        """
        if not self.is_hurried:
            self._wakeup.set()
        self._hurried_until = max(self._hurried_until, monotonic() + seconds)

    def wake(self) -> None:
        """Run the job at once."""
        self._is_woken = True
        self._wakeup.set()

    def clear(self) -> None:
        """Forget the calls of `wake` so far, because the run that starts now covers them."""
        self._is_woken = False

    async def wait(self, period: Period, *, active: bool = False, deadline: float = inf) -> bool:
        """Wait for the next run, and return whether `wake` caused it.

        `active` rules out the calm period. The wait ends at the monotonic time `deadline` at the latest.
        """
        deadline = min(deadline, ticks.next_tick(period.calm_s, monotonic()))
        while True:
            if active or self.is_hurried:
                deadline = min(deadline, ticks.next_tick(period.active_s, monotonic()))
            if not await self._wakeup.wait_until(deadline) or self._is_woken:
                break
        was_woken, self._is_woken, self._ran_at = self._is_woken, False, monotonic()
        return was_woken
