"""Tests how the number of active tasks is derived from changes in the 1-minute load average (load1)."""

from __future__ import annotations

import math

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from vagus_controller.core.detect.load.load1 import UPDATE_S, Load1


class LoadAverageModel:
    """Models `calc_load()` of kernel/sched/loadavg.c and `loadavg_proc_show()` of fs/proc/loadavg.c."""

    def __init__(self, tasks: int) -> None:
        self.load = tasks * 2048
        self.updates = 0

    def load1_at(self, now: float, tasks: list[int]) -> float:
        """Return load1 as /proc/loadavg shows it at `now`. `tasks` has the task count at each kernel update."""
        while (self.updates + 1) * UPDATE_S <= now:
            active = tasks[self.updates] * 2048
            grown = self.load * 1884 + active * (2048 - 1884)
            self.load = (grown + 2047) // 2048 if active >= self.load else grown // 2048
            self.updates += 1
        shown = self.load + 2048 // 200
        return (shown >> 11) + ((shown & 2047) * 100 >> 11) / 100


@given(st.lists(st.integers(0, 60), min_size=20, max_size=60), st.floats(1.0, 2.4), st.floats(0.0, 2.0))
@example([54, 41, 53, 0, 28, 25, 8, 3, 3, 1, 2, 2, 2, 39, 60, 30, 0, 0, 8, 23], 2.25, 0.0)
def test_task_count_is_derived_from_each_update_of_the_load_average(
    tasks: list[int], interval_s: float, first: float
) -> None:
    """The agent reports more often than the kernel updates the load average, so reports repeat values.

    No update may be counted twice, and an update may be missed only if it leaves the value unchanged.
    """
    kernel, load1 = LoadAverageModel(tasks[0]), Load1()
    now, counted, before = first, 0, kernel.load1_at(first, tasks)
    while now < len(tasks) * UPDATE_S:
        shown = kernel.load1_at(now, tasks)
        covered_s = load1.update(shown, now)
        if shown != before:
            assert covered_s == UPDATE_S
            assert load1.tasks == pytest.approx(tasks[kernel.updates - 1], abs=0.13)
        elif covered_s:
            assert (covered_s, load1.tasks) == (UPDATE_S, shown)
        counted += bool(covered_s)
        assert counted <= kernel.updates
        now, before = now + interval_s, shown


@pytest.mark.parametrize("interval_s", [1.0, 2.0, 2.25, 5.0, 12.0])
def test_load_average_that_never_changes_is_read_as_a_constant_number_of_tasks(interval_s: float) -> None:
    load1 = Load1()
    counted_s = sum(load1.update(25.0, report * interval_s) for report in range(101))
    assert counted_s == pytest.approx(100 * interval_s, abs=1.5 * UPDATE_S)
    assert load1.tasks == 25.0


def test_sudden_rise_in_load_is_detected_at_the_kernels_next_update() -> None:
    tasks = [1] * 10 + [25] * 10
    kernel, load1 = LoadAverageModel(1), Load1()
    seen = []
    for second in range(0, 90, 2):
        if load1.update(kernel.load1_at(second, tasks), float(second)):
            seen.append((second, round(load1.tasks)))
    assert next(second for second, count in seen if count == 25) <= 11 * UPDATE_S + 2
    assert {count for _, count in seen} == {1, 25}


def test_load_shorter_than_three_kernel_updates_does_not_count_as_lasting() -> None:
    kernel, load1 = LoadAverageModel(1), Load1()
    tasks = [1] * 3 + [9] * 2 + [1] * 5
    minimums = []
    for second in range(0, 45, 2):
        load1.update(kernel.load1_at(second, tasks), float(second))
        minimums.append(round(min(load1.recent)))
    assert max(minimums) == 1


@given(st.lists(st.tuples(st.one_of(st.floats(0, 100), st.floats(0, 1e12)), st.floats(-100.0, 100.0)), max_size=40))
def test_task_estimate_stays_finite_and_non_negative_for_any_input(samples: list[tuple[float, float]]) -> None:
    load1, now = Load1(), 0.0
    for value, step in samples:
        now += step
        assert load1.update(value, now) >= 0.0
        assert 0.0 <= load1.tasks < math.inf
