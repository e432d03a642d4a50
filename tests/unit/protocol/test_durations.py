"""Tests the formatting of durations for display."""

from __future__ import annotations

import random
import re

import pytest

from vagus_protocol.durations import duration, seconds

UNITS = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86400}


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        *((0.0, "0 ms"), (0.024, "24 ms"), (0.9996, "1.0 s"), (9.96, "10 s"), (61, "61 s"), (119.6, "2 min")),
        *((3569, "59 min"), (3571, "1 h"), (7190, "2 h"), (7100, "1 h 58 min"), (86_371, "1 d"), (90_061, "1 d 1 h")),
        (1000 * 86_400, "1000 d"),
    ],
)
def test_duration_is_rounded_to_readable_units(value: float, expected: str) -> None:
    assert duration(value) == expected


def test_formatted_duration_stays_close_to_the_real_value() -> None:
    """For example, the text must not say "ends in 1 h" when nearly two hours are left."""
    rng = random.Random(5)
    for _ in range(5000):
        value = 10 ** rng.uniform(0.5, 8)
        parsed = sum(float(count) * UNITS[unit] for count, unit in re.findall(r"([\d.]+) (\w+)", seconds(value)))
        assert abs(parsed - value) <= value * 0.26, seconds(value)
