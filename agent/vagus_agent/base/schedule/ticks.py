"""Aligns the timers of all periodic jobs, because waking up costs an idle agent more than most jobs do.

The *ticks* of a period are its multiples, counted from the start of the process. Jobs with periods of 2, 10 and 30 s
thus wake up together. Nodes start at different times, so a fleet does not act in step.
"""

from __future__ import annotations

import asyncio
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.base.schedule.job import ROUNDING_S, tick_after

ORIGIN: Final = monotonic()


def next_tick(period_s: float, after: float) -> float:
    """Return the first tick that follows the monotonic time `after`. It is at most `period_s` away."""
    return tick_after(period_s, after, ORIGIN)


def is_due(period_s: float, last: float, now: float) -> bool:
    """Return whether a tick has passed since a job ran at `last`, which is -inf if the job has never run."""
    return last == -inf or next_tick(period_s, last) <= now + ROUNDING_S


async def sleep(period_s: float) -> None:
    """Wait for the next tick."""
    await Wakeup().wait(period_s)


class Wakeup:
    """Lets one task sleep until its next tick, or until an event concerns it."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        """End the current wait, or the next one if the task is busy."""
        self._is_set = True
        self._resume()

    def clear(self) -> None:
        self._is_set = False

    async def wait(self, period_s: float) -> bool:
        """Wait for the next tick or for `set`, and return whether `set` was called. A period of inf has no ticks."""
        return await self.wait_until(next_tick(period_s, monotonic()))

    async def wait_until(self, deadline: float) -> bool:
        """Like `wait`, with a monotonic time instead of the next tick."""
        loop = asyncio.get_running_loop()
        self._waiter = loop.create_future()
        timer: asyncio.Handle | None = None
        if self._is_set:
            # Let the other tasks run, so that a flood of events cannot starve them.
            timer = loop.call_soon(self._resume)
        elif deadline < inf:
            timer = loop.call_at(deadline, self._resume)
        try:
            await self._waiter
        finally:
            if timer is not None:
                timer.cancel()
        was_set, self._is_set = self._is_set, False
        return was_set

    def _resume(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
