"""Tests the memory of occurrences, and the rules that judge a series."""

from __future__ import annotations

import random
from itertools import accumulate, repeat

import msgspec
import pytest

from vagus_controller.core.incidents.occurrences import Occurrence, Occurrences, Repeat, SavedSeries

HOUR = 3600.0


def remember(hours, **fields):
    memory = Occurrences()
    for hour in hours:
        series = memory.add("fault", Occurrence(hour * HOUR, hour * HOUR + 20, **fields))
    return memory, series


@pytest.mark.parametrize(
    ("hours", "fields", "adds_up"),
    [
        pytest.param((0, 1), {}, False, id="twice"),
        pytest.param((0, 48, 96), {}, True, id="every other day"),
        pytest.param((0, 96, 192), {}, False, id="forgotten in between"),
        pytest.param((0, 0.006, 0.012), {}, False, id="one outage that flaps"),
        pytest.param((0, 2, 4), {"is_brief": True}, True, id="brief and frequent"),
        pytest.param((0, 8, 16, 24), {"is_brief": True}, True, id="brief, all day"),
        pytest.param((0, 12, 24, 36, 48), {"is_brief": True}, False, id="a reconnect twice a day"),
        pytest.param((0, 24, 47, 48, 49), {"is_brief": True}, False, id="a daily reconnect and two blips"),
        pytest.param((0, 30, 70), {"is_brief": True, "rebooted": True}, True, id="rare crashes"),
        pytest.param((0, 24, 48, 72), {"is_brief": True, "rebooted": True}, False, id="a timer switch"),
    ],
)
def test_which_occurrences_add_up(hours, fields, adds_up):
    assert remember(hours, **fields)[1].adds_up is adds_up


def test_fault_that_returns_every_evening_is_not_over_by_day():
    evenings = [day * 24 + dip / 10 for day in range(2) for dip in range(40)]
    assert 24 * HOUR < remember(evenings)[1].quiet_s < 48 * HOUR


@pytest.mark.parametrize(("lengths", "limit_s"), [((200, 300), 600), ((100, 100, 9000), 600), ((9000, 9000), HOUR)])
def test_long_earlier_outages_do_not_excuse_a_dead_node(lengths, limit_s):
    assert Repeat.after([Occurrence(0, each) for each in lengths], 0, is_outage=True).limit_s == limit_s


def test_memory_is_bounded_and_keeps_the_faults_that_recur():
    memory, _ = remember(hour / 10 for hour in range(100))
    for index in range(5000):
        memory.add(f"link {index}", Occurrence(10 * HOUR, 10 * HOUR))
    series = memory.get("fault", 10 * HOUR)
    assert (len(memory.snapshot(10 * HOUR)), len(series.latest), series.times) == (4000, 30, 100)


def test_ages_survive_a_reboot_of_the_controller():
    saved = msgspec.json.encode(remember((1, 2))[0].snapshot(3 * HOUR))
    memory = Occurrences()
    memory.restore(msgspec.json.decode(saved, type=list[SavedSeries]), 0.0)
    memory.add_downtime(HOUR)
    assert [each.began / HOUR for each in memory.get("fault", 0.0).latest] == [-3, -2]


def worsenings(starts_h, lengths_s=None):
    """Return the hours at which the fault counts as worse."""
    memory, found = Occurrences(), []
    for hour, lasted_s in zip(starts_h, lengths_s or repeat(20), strict=False):
        series = memory.add("fault", Occurrence(hour * HOUR, hour * HOUR + lasted_s))
        found += [hour] * (series.worsenings - len(found))
    return found


def loop(start_h):
    return [start_h + number / 30 for number in range(60)]


@pytest.mark.parametrize("per_day", [2, 8, 100])
def test_steady_fault_at_random_times_is_never_worse(per_day):
    draw = random.Random(1).expovariate
    assert worsenings(accumulate(draw(per_day / 24) for _ in range(30 * per_day))) == []


def test_burst_on_every_evening_is_never_worse():
    assert worsenings(24 * day + number / 5 for day in range(30) for number in range(10)) == []


def test_loop_is_worse_within_half_an_hour_and_again_after_a_calm_week():
    first, second = worsenings([*range(0, 96, 12), *loop(96), *range(108, 300, 12), *loop(300)])
    assert first < 96.5
    assert 300 < second < 301


def test_slow_rise_of_the_count_or_the_downtime_is_worse():
    assert worsenings(accumulate(8 * 0.97**number for number in range(80)))
    assert worsenings(range(0, 240, 6), (60 * 1.1**number for number in range(40)))


def test_single_long_occurrence_does_not_change_the_pace():
    assert worsenings(range(0, 60, 6), [60] * 5 + [5 * HOUR] + [60] * 4) == []
