"""Tests which workload is named as the cause of a rise of the memory. The machine has 1,000 bytes."""

from __future__ import annotations

from vagus_agent.usage.growth import GrowthWatch
from vagus_protocol.messages import MemoryGrowth

HOUR_S = 3600


def observe(watch: GrowthWatch, now: float, rest: int = 100, **workloads: int) -> MemoryGrowth | None:
    return watch.observe(rest + sum(workloads.values()), 1000, workloads, now)


def test_slow_leak_is_named_although_another_service_is_larger():
    watch = GrowthWatch()
    growth = [observe(watch, hour * HOUR_S, database=500, leak=hour) for hour in range(301)]
    assert not any(growth[:100])
    assert {each.name for each in growth[100:]} == {"leak"}
    assert growth[-1] == MemoryGrowth(name="leak", by_bytes=51, to_bytes=300, within_s=51 * HOUR_S)


def test_sudden_jump_is_named_with_its_short_time():
    watch = GrowthWatch()
    for now in (0, HOUR_S):
        observe(watch, now, database=300)
    growth = observe(watch, HOUR_S + 10, database=300, build=550)
    assert growth == MemoryGrowth(name="build", by_bytes=550, to_bytes=550, within_s=10)


def test_stable_large_service_is_not_named_when_something_else_takes_the_memory():
    watch = GrowthWatch()
    assert not any(observe(watch, minute * 60, 100 + minute, database=600 + minute % 7) for minute in range(280))


def test_rise_that_many_share_names_nobody():
    watch = GrowthWatch()
    assert not any(observe(watch, size, a=size, b=size, c=size, d=size) for size in range(200))


def test_killed_workload_stays_named_for_ten_minutes():
    watch = GrowthWatch()
    observe(watch, 0, database=300, leak=50)
    observe(watch, 60, database=300, leak=580)
    ended = MemoryGrowth(name="leak", by_bytes=530, to_bytes=580, within_s=60, has_ended=True)
    assert [observe(watch, now, database=300) for now in (70, 650, 670)] == [ended, ended, None]


def test_workload_that_leaks_again_after_its_restart_is_named_again():
    watch = GrowthWatch()
    growth = [observe(watch, minute * 60, leak=size) for minute, size in enumerate((50, 850, 20, 200))]
    assert growth[-1] == MemoryGrowth(name="leak", by_bytes=180, to_bytes=200, within_s=60)
