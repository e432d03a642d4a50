"""Lets a task wait for the next run of its `JobSchedule`."""

from __future__ import annotations

from math import inf
from time import monotonic

from vagus_agent.base.schedule import ticks
from vagus_agent.base.schedule.job import JobSchedule
from vagus_agent.base.schedule.periods import CALM_AFTER_S, Period


class JobTimer:
    def __init__(self) -> None:
        self._schedule = JobSchedule(ticks.ORIGIN, monotonic())
        self._wakeup = ticks.Wakeup()
        self._is_woken = False

    @property
    def is_hurried(self) -> bool:
        return self._schedule.is_hurried

    def hurry(self, seconds: float = CALM_AFTER_S) -> None:
        if not self.is_hurried:
            self._wakeup.set()
        self._schedule.hurry(seconds, monotonic())

    def limit(self, shortest: Period) -> None:
        self._schedule.limit(shortest, monotonic())
        self._wakeup.set()

    def wake(self) -> None:
        """Run the job at once."""
        self._is_woken = True
        self._wakeup.set()

    def clear(self) -> None:
        """Forget the calls of `wake` so far, because the run that starts now covers them."""
        self._is_woken = False

    async def wait(self, period: Period, *, active: bool = False, deadline: float = inf) -> bool:
        """Wait for the next run, and return whether `wake` caused it. `JobSchedule.plan` explains the arguments."""
        self._schedule.plan(period, monotonic(), active=active, deadline=deadline)
        while await self._wakeup.wait_until(self._schedule.due) and not self._is_woken:
            pass
        self._schedule.start_run(monotonic())
        was_woken, self._is_woken = self._is_woken, False
        return was_woken
