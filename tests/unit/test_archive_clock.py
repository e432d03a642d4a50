"""Tests that chart samples taken with a wrong clock move to the right time once the clock is set."""

from __future__ import annotations

import pytest

from unit.archive_world import START, Make, _breathless, place, site

__all__ = ["_breathless", "place", "site"]
HOUR = 3600


@pytest.mark.parametrize("by_s", [3 * HOUR, -3 * HOUR, 43 * 365 * 24 * HOUR, 300, -300])
@pytest.mark.parametrize("restarts", [False, True])
def test_chart_samples_move_to_the_right_time_when_clock_is_set(site: Make, by_s: int, restarts: bool) -> None:
    here = site("a")
    here.run(25 * 60)
    if restarts:
        here.restart()
    here.archive.move(START, here.wall, by_s)
    here.wall += by_s
    here.load = 2.0
    here.run(25 * 60)
    begin = START + by_s
    for step in (10, 60):
        found = here.loads(begin, begin + 49 * 60, step)
        assert found.count(None) <= 2, (step, found)
        assert found[: 20 * 60 // step] == [1.0] * (20 * 60 // step)
        assert found[-20 * 60 // step :] == [2.0] * (20 * 60 // step)
        before = here.loads(START, START + 25 * 60, step)
        if abs(by_s) > HOUR:
            assert set(before) == {None}
    assert here.archive.problem == ""


def test_samples_from_before_the_clock_was_wrong_are_not_moved(site: Make) -> None:
    here = site("a")
    here.run(25 * 60)
    wrong_since = here.wall
    here.load = 2.0
    here.run(15 * 60)
    here.archive.move(wrong_since, here.wall, HOUR)
    here.wall += HOUR
    here.run(15 * 60)
    for step in (10, 60):
        assert here.loads(START, START + 24 * 60, step) == [1.0] * (24 * 60 // step)
        assert set(here.loads(START + 26 * 60, START + 60 * 60, step)) == {None}
        moved = here.loads(wrong_since + HOUR + 60, wrong_since + HOUR + 13 * 60, step)
        assert set(moved) == {2.0}
