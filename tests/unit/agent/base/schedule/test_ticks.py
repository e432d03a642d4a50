import asyncio
from math import inf
from time import monotonic

import pytest

from vagus_agent.base.schedule import ticks


@pytest.mark.parametrize("period_s", [0.1, 1.5, 2.0, 30.0])
def test_job_runs_once_in_each_period(period_s: float) -> None:
    tick = ticks.next_tick(period_s, monotonic())
    for _ in range(1000):
        following = ticks.next_tick(period_s, tick)
        assert following - tick == pytest.approx(period_s)
        assert ticks.is_due(period_s, tick + period_s / 3, following)
        assert not ticks.is_due(period_s, tick, following - period_s / 3)
        tick = following


def test_slow_jobs_wake_up_together_with_fast_ones() -> None:
    moments = [monotonic() + 0.7 * step for step in range(200)]
    fast = {ticks.next_tick(2.0, moment) for moment in moments}
    assert {ticks.next_tick(period_s, moment) for period_s in (10.0, 30.0) for moment in moments[:100]} <= fast


def test_event_ends_exactly_one_wait_even_if_it_comes_early() -> None:
    async def waits() -> list[bool]:
        wakeup = ticks.Wakeup()
        wakeup.set()
        early = await wakeup.wait(inf)
        asyncio.get_running_loop().call_soon(wakeup.set)
        return [early, await wakeup.wait(inf), await wakeup.wait(0.001)]

    assert asyncio.run(waits()) == [True, True, False]
