"""Runs a job's timer in an event loop whose clock jumps instead of waiting."""

import asyncio
import selectors
from contextlib import closing

import pytest

from vagus_agent.base.schedule import ticks, timer
from vagus_agent.base.schedule.periods import Period
from vagus_agent.base.schedule.timer import JobTimer


class JumpingClock(selectors.SelectSelector):
    now = 0.0

    def select(self, timeout=None):
        self.now += timeout
        return []


@pytest.mark.parametrize(
    ("events", "options", "expected"),
    [
        ({}, {}, [100, 200]),
        ({}, {"active": True}, [60, 80, 100, 120, 140, 160, 180, 200]),
        ({105: JobTimer.wake}, {}, [100, 105, 200]),
        ({105: JobTimer.hurry}, {}, [100, 120, 140, 200]),
        ({105: lambda job: job.hurry(0.0)}, {}, [100, 120, 200]),
        (dict.fromkeys(range(101, 125), JobTimer.hurry), {}, [100, 120, 140, 160, 200]),
    ],
    ids=["calm", "active", "woken", "hurried", "hurried once", "flood of events"],
)
def test_job_runs_often_only_at_the_start_and_after_events(monkeypatch, events, options, expected) -> None:
    clock, runs = JumpingClock(), []
    monkeypatch.setattr(ticks, "ORIGIN", 0.0)
    monkeypatch.setattr(timer, "monotonic", lambda: clock.now)
    job = JobTimer()

    async def run() -> None:
        while clock.now < 200:
            await job.wait(Period(20.0, 100.0), **options)
            runs.append(clock.now)

    with closing(asyncio.SelectorEventLoop(clock)) as loop:
        loop.time = lambda: clock.now
        for moment, event in events.items():
            loop.call_at(moment, event, job)
        loop.run_until_complete(run())
    assert runs == [20, 40, *expected]
