"""Tests the disk forecast and the CPU rule over days of virtual time."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from vagus_faults.cpu import CpuWatch
from vagus_faults.forecast import DiskForecast


def forecasts(free_gb: Callable[[float], float], hours: int) -> dict[float, float]:
    """Return the predicted hours until the disk is full, for each time in hours at which there was a warning."""
    forecast, warnings = DiskForecast(), {}
    for hour in (step / 12 for step in range(hours * 12)):
        forecast.observe(int(free_gb(hour) * 1e9), round(hour * 3600))
        if forecast.full_in_s is not None:
            warnings[hour] = forecast.full_in_s / 3600
    return warnings


def test_steady_growth_is_reported_a_day_ahead_until_it_stops() -> None:
    warnings = forecasts(lambda hour: 40 - min(hour, 30), 48)
    assert min(warnings) == pytest.approx(16, abs=0.1)
    assert warnings[20] == pytest.approx(20)
    assert 30 < max(warnings) < 34


@pytest.mark.parametrize(
    "free_gb",
    [lambda hour: 20 - 6 * (hour % 24) * (hour % 24 < 2), lambda hour: 20 - 12 * (hour > 9), lambda hour: 500 - hour],
    ids=["nightly backup", "one large file", "plenty of room"],
)
def test_harmless_growth_is_not_reported(free_gb: Callable[[float], float]) -> None:
    assert forecasts(free_gb, 96) == {}


def test_daily_peak_is_learned_on_the_first_day() -> None:
    assert max(forecasts(lambda hour: 30 - hour % 24, 96)) < 24


def unusual_minutes(is_busy: Callable[[int], bool], days: int) -> list[int]:
    watch, minutes = CpuWatch(), []
    for minute in range(days * 1440):
        watch.observe(1.0 if is_busy(minute) else 0.1, 60, minute * 60)
        minutes += [minute] * watch.is_unusual
    return minutes


def test_nightly_job_is_learned_and_reported_when_it_never_ends() -> None:
    minutes = unusual_minutes(lambda minute: minute % 1440 < 100 or minute > 3 * 1440, 4)
    assert next(minute for minute in minutes if minute > 1440) == 3 * 1440 + 149


def test_short_dips_do_not_hide_a_busy_cpu_but_regular_rests_do() -> None:
    assert unusual_minutes(lambda minute: minute % 20 > 0, 1)[0] < 70
    assert unusual_minutes(lambda minute: minute % 3 > 0, 1) == []
