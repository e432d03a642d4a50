"""Tests when a calm node holds its reports back, and that the controller loses nothing by it."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import Any

import pytest
from msgspec.structs import replace

from vagus_agent.uplink.batching import ReportBatcher
from vagus_agent.uplink.controllers import ControllerTracker
from vagus_controller.config import Threshold
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_lab.offline import messages as build
from vagus_protocol.codec import decode, encode
from vagus_protocol.messages import ControllerPresence, Report

CALM: dict[str, Any] = {"calm_load": 1.4, "tasks": 0.5, "load1": 0.5, "etcd": build.member("a", "b"), "other": 0}


def run(changes: Callable[[int], dict[str, Any]], *, size: int = 2000, fixed: bool = False) -> dict[int, Report]:
    """Return the reports of 200 s by their time. `changes(now)` returns the inputs that differ from `CALM`."""
    batcher, sent = ReportBatcher(), {}
    for now in range(0, 200, 2):
        inputs = CALM | changes(now)
        batcher.observe(inputs["calm_load"], (), inputs["etcd"], inputs["other"], now)
        system = build.system(active_mean=inputs["tasks"], load1=inputs["load1"])
        if batcher.is_holding(now) and batcher.hold(system, now):
            continue
        if timing := batcher.plan(2.0, system, inputs["etcd"], now, fixed=fixed):
            batcher.record_sent(size, system, inputs["etcd"], now)
            report = decode(encode(build.report("a", system=system, **timing._asdict())), Report)
            assert isinstance(report, Report)
            sent[now] = report
    assert all(later <= earlier + sent[earlier].interval_s + 1 for earlier, later in pairwise(sent))
    return sent


def test_calm_node_sends_every_sample_in_one_report_per_chart_point() -> None:
    sent = run(lambda now: {"tasks": now / 100})
    assert [at for at in sent if at >= 30] == list(range(30, 200, 10))
    assert [(each.age_s, each.active_mean) for each in sent[50].samples] == [(8, 0.42), (6, 0.44), (4, 0.46), (2, 0.48)]


@pytest.mark.parametrize("size", [2000, 9000])
@pytest.mark.parametrize("since", [102, 104, 106])
@pytest.mark.parametrize(
    "change",
    [{"tasks": 6.0}, {"load1": 1.5}, {"other": 1}, {"calm_load": None}, {"etcd": build.member("a", "b", leader_id="")}],
)
def test_change_is_reported_in_the_same_interval(change: dict[str, Any], since: int, size: int) -> None:
    assert run(lambda now: change if now >= since else {}, size=size)[since].hold_s == 0


def test_one_high_sample_costs_only_two_reports() -> None:
    sent = run(lambda now: {"tasks": 9.0} if now == 104 else {})
    assert [at for at in sent if 100 <= at < 120] == [100, 104, 106, 116]


def test_nothing_is_held_back_without_a_leader_or_with_a_chosen_interval() -> None:
    assert list(run(lambda _: {"calm_load": None})) == list(run(lambda _: {}, fixed=True)) == list(range(0, 200, 2))


def test_batches_need_the_consent_of_every_live_leader() -> None:
    tracker, old = ControllerTracker(), ControllerPresence(v=1, controller="c", session="s", online=True, leader=True)
    tracker.on_presence("new", replace(old, calm_load=1.4), retained=True)
    assert tracker.calm_load() is None
    tracker.on_presence("new", replace(old, calm_load=1.4), retained=False)
    assert tracker.calm_load() == 1.4
    tracker.on_presence("old", old, retained=False)
    assert tracker.calm_load() is None


def test_new_controller_gets_fresh_reports_but_a_repeated_announcement_causes_none() -> None:
    tracker = ControllerTracker()
    leader = ControllerPresence(v=1, controller="c", session="s", online=True, leader=True)
    counts = []
    for presence in (leader, leader, replace(leader, session="new"), replace(leader, controller="d", leader=False)):
        tracker.on_presence(presence.controller, presence, retained=False)
        counts.append(tracker.changes)
    assert counts == [1, 1, 2, 3]


def test_controller_announces_its_lowest_load_threshold() -> None:
    config = replace(build.config(), thresholds=(Threshold(load_per_core=0.3),))
    assert LoadDetector(config).calm_load == 0.3


@pytest.mark.parametrize("since", range(100, 110, 2))
@pytest.mark.parametrize("tasks", [8.0, 30.0])
def test_spike_begins_and_ends_at_the_same_time_as_without_batches(since: int, tasks: float) -> None:
    def spike_times(*, fixed: bool) -> list[int]:
        detector = LoadDetector(build.config())
        sent = run(lambda now: {"tasks": tasks} if since <= now < 150 else {}, fixed=fixed)
        return [at for at, report in sent.items() if detector.on_report("a", report, at).state == "spike"]

    assert spike_times(fixed=False) == spike_times(fixed=True) != []
