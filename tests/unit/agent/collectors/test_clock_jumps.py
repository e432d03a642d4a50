"""Tests that the agent detects wall-clock jumps and system sleep."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_agent.collectors.clock_jumps import ClockJumpDetector


def detect_jumps(*moments: tuple[float, float, float]) -> list[str]:
    clocks = ClockJumpDetector()
    return [clocks.check(*moment) for moment in moments]


@pytest.mark.parametrize(
    ("reading", "expected"),
    [
        ((1002.0, 12.0, 12.0), ""),
        ((1002.1, 12.0, 12.0), ""),
        ((4602.0, 12.0, 12.0), "the wall clock jumped forward by 3600 s"),
        ((2.0, 12.0, 12.0), "the wall clock jumped back by 1000 s"),
        ((4602.0, 3612.0, 12.0), "this machine slept for 3600 s"),
    ],
)
def test_clock_jump_or_sleep_is_reported_once(reading: tuple[float, float, float], expected: str) -> None:
    first, second, third = detect_jumps((1000.0, 10.0, 10.0), reading, tuple(value + 2.0 for value in reading))  # type: ignore[arg-type]
    assert first == ""
    assert second.startswith(expected)
    assert bool(second) is bool(expected)
    assert third == ""


def test_system_sleep_is_not_reported_as_a_clock_jump() -> None:
    assert "jumped" not in detect_jumps((1000.0, 10.0, 10.0), (4602.0, 3612.0, 12.0))[1]


times = st.floats(-1e12, 1e12)


@given(st.lists(st.tuples(times, times, times), max_size=10))
def test_detector_never_raises_whatever_the_clocks_read(moments: list[tuple[float, float, float]]) -> None:
    assert len(detect_jumps(*moments)) == len(moments)
