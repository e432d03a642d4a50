"""Tests the values of --since and --until."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.period import parse_period

NOW = datetime(2026, 12, 25, 23, tzinfo=UTC)


@pytest.mark.parametrize(
    ("since", "until", "hours_ago"),
    [
        (None, None, {}),
        ("12h", None, {"since": 12}),
        ("2d", "1d", {"since": 48, "until": 24}),
        ("23:30", None, {"since": 23.5}),
        ("22:00", "6:00", {"since": 25, "until": 17}),
        ("2026-12-25", "2026-12-25 09:00+01:00", {"since": 23, "until": 15}),
    ],
)
def test_ages_and_times_are_accepted(since: str | None, until: str | None, hours_ago: dict[str, float]) -> None:
    assert {name: (NOW.timestamp() - at) / 3600 for name, at in parse_period(since, until, NOW).items()} == hours_ago


@pytest.mark.parametrize("since", ["", "12", "last night", "25:00", "2026-13-01", "2027-01-01", "999999d"])
def test_invalid_start_names_the_option(since: str) -> None:
    with pytest.raises(CtlError, match="--since: "):
        parse_period(since, None, NOW)
