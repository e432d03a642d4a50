"""Tests the notifications about a load that stays high, or that rises further."""

from __future__ import annotations

from typing import Any

import pytest

from sim.engine.health_harness import NOON, Fault, HealthHarness, on_a
from support import wording
from vagus_controller.config import Threshold
from vagus_protocol.messages import Pressure, Process

HOUR = 3600


def load(tasks: float, process: str = "prometheus", **fields: Any) -> Fault:
    busiest = (Process(name=process, count=1, cpu=3.0, rss_bytes=1),)
    return on_a(**{"active_mean": tasks, "runnable": round(tasks), "cpu_user": 0.97, "busiest": busiest} | fields)


def spiking(fault: Fault, step_s: float = 120) -> HealthHarness:
    harness = HealthHarness()
    assert harness.live(60) == []
    assert [each.what for each in harness.live(200, fault)] == ["began"]
    harness.step_s = step_s
    return harness


def news(harness: HealthHarness, seconds: float, fault: Fault | None = None) -> list[str]:
    """Run the fleet, and return the titles of all notifications except reminders and summaries."""
    return [each.title for each in harness.live(seconds, fault) if each.what not in ("lasts", "summary")]


def test_steady_workload_is_accepted_once_across_restarts_and_hides_no_later_spike() -> None:
    harness, titles = spiking(load(8)), []
    for _ in range(4):
        titles += news(harness, 2 * HOUR, load(8))
        harness.restart()
    [title] = titles
    assert title.startswith("[test] closed after 6")
    assert title.endswith("the higher load on a now counts as usual")
    assert not news(harness, HOUR, load(8))
    assert not harness.view.incidents
    [spike] = harness.live(600, load(25, "ffmpeg"))
    assert "ffmpeg" in spike.text
    [over] = news(harness, 600, load(8))
    assert over.startswith("[test] resolved")


@pytest.mark.parametrize(
    "fault",
    [load(20), load(8, psi_memory=Pressure(some=0.8, full=0.6)), load(8, cpu_user=0.1, runnable=1, blocked=7)],
    ids=["overloaded", "thrashing", "blocked"],
)
def test_unhealthy_load_is_not_accepted(fault: Fault) -> None:
    harness = spiking(fault)
    assert not news(harness, 7 * HOUR, fault)
    assert harness.view.incidents


def test_load_that_is_no_spike_does_not_keep_one_open() -> None:
    [title] = news(spiking(load(10)), HOUR, load(5, cpu_user=0.7))
    assert "now counts as usual" in title


@pytest.mark.parametrize(("tasks", "threshold", "ends"), [(8, 2.1, True), (24, 6.1, True), (24, 4.0, False)])
def test_only_a_threshold_above_the_load_ends_the_incident(tasks: int, threshold: float, ends: bool) -> None:
    harness = spiking(load(tasks))
    harness.set_thresholds(Threshold(scope="node", target="a", load_per_core=threshold))
    assert ["a threshold for a was changed" in title for title in news(harness, 360, load(tasks))] == [True] * ends
    assert not news(harness, 1.5 * HOUR, load(tasks))


def test_end_of_a_long_job_is_no_busy_cpu() -> None:
    harness = spiking(load(8))
    harness.live(1.2 * HOUR, load(8))
    harness.step_s = 10
    [title] = news(harness, 90) + news(harness, 10, on_a(cpu_user=0.97)) + news(harness, 300)
    assert title.endswith(f"the {wording.LOAD_SPIKE} a has ended")


def test_busy_cpu_is_reported_again_after_an_accepted_workload_has_ended() -> None:
    harness = spiking(load(8))
    harness.set_thresholds(Threshold(load_per_core=2.5))
    harness.live(600, load(8))
    harness.live(HOUR)
    assert news(harness, 1.2 * HOUR, load(4, "stuck")) == ["[test] warning: the CPU stays busy on a"]


@pytest.mark.parametrize("answer", ["none", "acknowledge", "resolve"])
def test_much_higher_load_is_news_with_its_cause(answer: str) -> None:
    harness = spiking(load(8), step_s=10)
    [incident], tracker = harness.view.incidents, harness.engine.incidents.tracker
    if answer == "acknowledge":
        tracker.acknowledge(incident.id, "owner", harness.now, NOON + harness.now)
    elif answer == "resolve":
        tracker.resolve(incident.id, "", "owner", harness.now, NOON + harness.now)
    harness.live(60, load(8))
    assert not news(harness, 20, load(40)) + news(harness, 120, load(11))
    for tasks, process in ((25, "ffmpeg"), (60, "xmrig")):
        [worse] = harness.live(60, load(tasks, process))
        assert "much higher" in worse.title
        assert process in worse.text
        harness.restart()
        assert not news(harness, 300, load(tasks, process))


def test_routine_spike_is_news_if_it_grows_much_higher_in_its_first_minute() -> None:
    harness = spiking(load(8), step_s=10)
    harness.live(1200)
    assert not news(harness, 50, load(8))
    assert len(news(harness, 90, load(25))) == 1


@pytest.mark.parametrize(
    ("seconds", "busiest", "expected"),
    [(240, (), []), (1000, (), ["began", "over"]), (240, load(0)("a", 0)["busiest"], ["began", "over"])],
    ids=["short", "long", "busy process"],
)
def test_spike_that_steal_explains_is_sent_only_if_it_lasts(
    seconds: float, busiest: tuple[Process, ...], expected: list[str]
) -> None:
    harness = HealthHarness()
    harness.live(60)
    sent = harness.live(seconds, load(20, cpu_user=0.3, cpu_steal=0.6, busiest=busiest))
    assert harness.view.incidents
    assert [each.what for each in sent + harness.live(300)] == expected


def test_early_burst_hides_no_later_rise_and_an_hourly_job_is_news_once() -> None:
    harness, titles = spiking(load(40)), []
    for _ in range(5):
        titles += news(harness, 3000, load(8)) + news(harness, 600, load(25, "ffmpeg"))
    assert len(titles) == 1


def test_busy_cpu_without_a_spike_is_accepted_once_and_hides_no_later_fault() -> None:
    harness, busy = HealthHarness(step_s=300), on_a(cpu_user=0.97)
    warning, closed = news(harness, 13 * HOUR, busy)
    assert warning.endswith("the CPU stays busy on a")
    assert closed.startswith("[test] closed after")
    assert closed.endswith("the higher load on a now counts as usual")
    harness.restart()
    assert not news(harness, 900) + news(harness, 2 * HOUR, busy) + news(harness, 2 * HOUR)
    assert news(harness, 2 * HOUR, busy) == [warning]
