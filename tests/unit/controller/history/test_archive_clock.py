"""Tests that chart samples taken with a wrong clock move to the right time once the clock is set."""

from __future__ import annotations

import pytest

from unit.controller.history.archive_harness import START, HarnessFactory, _no_write_pauses, database, make_harness

__all__ = ["_no_write_pauses", "database", "make_harness"]
HOUR = 3600


@pytest.mark.slow
@pytest.mark.parametrize("by_s", [3 * HOUR, -3 * HOUR, 43 * 365 * 24 * HOUR, 300, -300])
@pytest.mark.parametrize("restarts", [False, True])
def test_chart_samples_move_to_the_right_time_when_clock_is_set(
    make_harness: HarnessFactory, by_s: int, restarts: bool
) -> None:
    harness = make_harness("a")
    harness.run(25 * 60)
    if restarts:
        harness.restart()
    harness.archive.shift_times(START, harness.wall, by_s)
    harness.wall += by_s
    harness.load = 2.0
    harness.run(25 * 60)
    start = START + by_s
    for step in (10, 60):
        loads = harness.loads(start, start + 49 * 60, step)
        assert loads.count(None) <= 2, (step, loads)
        assert loads[: 20 * 60 // step] == [1.0] * (20 * 60 // step)
        assert loads[-20 * 60 // step :] == [2.0] * (20 * 60 // step)
        before = harness.loads(START, START + 25 * 60, step)
        if abs(by_s) > HOUR:
            assert set(before) == {None}
    assert harness.archive.problem == ""


def test_samples_from_before_the_clock_was_wrong_are_not_moved(make_harness: HarnessFactory) -> None:
    harness = make_harness("a")
    harness.run(25 * 60)
    wrong_since = harness.wall
    harness.load = 2.0
    harness.run(15 * 60)
    harness.archive.shift_times(wrong_since, harness.wall, HOUR)
    harness.wall += HOUR
    harness.run(15 * 60)
    for step in (10, 60):
        assert harness.loads(START, START + 24 * 60, step) == [1.0] * (24 * 60 // step)
        assert set(harness.loads(START + 26 * 60, START + 60 * 60, step)) == {None}
        moved = harness.loads(wrong_since + HOUR + 60, wrong_since + HOUR + 13 * 60, step)
        assert set(moved) == {2.0}
