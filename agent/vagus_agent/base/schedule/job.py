"""Decides when a periodic job runs: often while something is happening, and rarely while the node is calm."""

from __future__ import annotations

from math import floor, inf
from typing import Final

from vagus_agent.base.schedule.periods import CALM_AFTER_S, NEVER, UNLIMITED, Period

# A tick that is less than this many seconds away counts as reached, so that rounding cannot make a job run twice.
ROUNDING_S: Final = 1e-6


def tick_after(period_s: float, after: float, origin: float) -> float:
    """Return the first time after `after` that is a whole number of periods away from `origin`."""
    return origin + (floor((after + ROUNDING_S - origin) / period_s) + 1) * period_s


class JobSchedule:
    """`due` is the time of the job's next run. A new job is hurried, because much happens while the agent starts."""

    def __init__(self, origin: float, now: float) -> None:
        self.due = inf
        self._shortest = UNLIMITED
        self._origin, self._period = origin, NEVER
        self._ran_at, self._hurried_until = now, now + CALM_AFTER_S

    @property
    def is_hurried(self) -> bool:
        return self._ran_at <= self._hurried_until

    def plan(self, period: Period, now: float, *, active: bool = False, deadline: float = inf) -> None:
        """Schedule the next run, at `deadline` at the latest. `active` rules out the calm period."""
        calm_s = max(period.calm_s, self._shortest.calm_s)
        self._period, self.due = period, min(deadline, tick_after(calm_s, now, self._origin))
        if active or self.is_hurried:
            self._use_active_period(now)

    def limit(self, shortest: Period, now: float) -> None:
        """Use no shorter periods than these from now on."""
        self._shortest = shortest
        self._use_active_period(now)

    def hurry(self, seconds: float, now: float) -> None:
        """Use the active period for `seconds`, and for at least one run.

        The job still waits for its tick. However many events arrive, it never runs more often than that.
        """
        self._hurried_until = max(self._hurried_until, now + seconds)
        self._use_active_period(now)

    def _use_active_period(self, now: float) -> None:
        self.due = min(self.due, tick_after(max(self._period.active_s, self._shortest.active_s), now, self._origin))

    def start_run(self, now: float) -> None:
        """Record that the job runs. It is not due again until the next call of `plan`."""
        self._ran_at, self._period, self.due = now, NEVER, inf
