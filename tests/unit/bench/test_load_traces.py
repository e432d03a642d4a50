"""Tests that the benchmark's load traces are realistic and that the detector meets its published figures on them."""

from __future__ import annotations

import math

import numpy as np
import pytest

import detection
import load_traces
from load_queue import Episode, serve
from load_traces import MACHINES, Spike

pytestmark = pytest.mark.slow

PI = next(iter(MACHINES))


def test_load_trace_is_determined_by_its_seed() -> None:
    first, again, other = (load_traces.generate_trace(PI, seed, 2, 0.3) for seed in (7, 7, 8))
    assert np.array_equal(first.running, again.running)
    assert np.array_equal(first.loads, again.loads)
    assert first.spikes == again.spikes
    assert not np.array_equal(first.running, other.running)


def test_trace_load_averages_follow_the_kernel_formula() -> None:
    """With a constant task count, each load average approaches that count gradually."""
    ones, fives, fifteens = load_traces._load_averages(np.array([4] * 300 + [20] * 300), set())
    assert ones[299] == pytest.approx(4.0, abs=0.02)
    assert ones[311] == pytest.approx(20 - 16 * (1884 / 2048) ** 12, abs=0.05)
    assert ones[-1] == pytest.approx(20.0, abs=0.02)
    assert fives[359] == pytest.approx(20 - 16 / math.e, abs=0.2)
    assert fifteens[479] == pytest.approx(20 - 16 / math.e, abs=0.2)


@pytest.mark.parametrize("machine", MACHINES)
def test_generated_spikes_appear_in_the_trace_task_counts(machine: str) -> None:
    node = load_traces.generate_trace(machine, 3, 3, 0.6)
    assert node.spikes
    active = node.running + node.blocked
    for spike in node.spikes:
        within = (node.at > spike.at + spike.rise_s + 5) & (node.at < spike.at + spike.lasts_s - 5)
        assert active[within].mean() >= 0.85 * spike.tasks
        assert node.mean[within].mean() == pytest.approx(active[within].mean(), rel=0.1)
        assert 8 <= spike.tasks <= 30 * max(node.cores, 4) / 4


def test_detector_finds_and_classifies_spikes_on_each_machine_type() -> None:
    """The seeds differ from those behind the published figures. Each node runs only a few hours, for speed."""
    results = []
    for machine in list(MACHINES)[:5]:
        node = load_traces.generate_trace(machine, 9, 1, 0.3)
        alerts = detection.run_detector(node, counts=True)
        results.append(detection.score_alerts(node, [(at, text) for at, text, _ in alerts], 0.3))
    summary = detection.summarize(results)
    assert summary["spikes"] >= 5
    assert summary["recall"] == 1.0
    assert summary["false_per_node_day"] == 0.0
    assert summary["right_kind"] >= 0.75
    assert summary["steps_median_s"] <= 5.8


def test_spike_is_detected_even_if_a_restart_happens_during_it() -> None:
    delays_by_moment = detection.measure_scenarios(load_traces.generate_trace(PI, 9, 0, 0.5))
    assert set(delays_by_moment) == set(detection.SCENARIOS)
    for delays in delays_by_moment.values():
        assert delays
        assert all(delay is not None and delay < 120.0 for delay in delays)


def test_benchmark_matches_alerts_to_spikes_by_time() -> None:
    spikes = [Spike(100.0, 90.0, 0.0, 10, "io", "etcd"), Spike(900.0, 90.0, 0.0, 20, "process", "etcd")]
    node = load_traces.generate_trace(PI, 1, 0, 0.01)._replace(spikes=spikes)
    alerts = [(50.0, "cpu: CPU"), (107.0, "io: I/O"), (903.0, "process: CPU, k3s takes 2.0 cores"), (905.0, "cpu: CPU")]
    result = detection.score_alerts(node, alerts, 1.0)
    assert [delay for _, delay, _ in result.spikes] == [7.0, 3.0]
    assert result.false_alerts == [50.0]
    summary = detection.summarize([result])
    assert (summary["recall"], summary["right_kind"], summary["false_per_node_day"]) == (1.0, 0.5, 1.0)


def test_simulated_requests_take_longer_when_other_work_takes_the_cpu() -> None:
    four = [(1.0, 1.0)] * 4
    assert serve(2, four, []) == [(1.0, 3.0)] * 4
    assert serve(2, four, [Episode(0.0, 99.0, steal=0.5)]) == [(1.0, 5.0)] * 4
    assert serve(2, four, [Episode(0.0, 3.0, steal=0.5)]) == [(1.0, 4.0)] * 4
    assert serve(8, four, [Episode(0.0, 99.0, tasks=12)]) == [(1.0, 3.0)] * 4


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("machine", "findings", "notifications"),
    [("steal, 2 cores", 0, 0), ("make -j12, 8 cores", 0, 0), ("nightly backup, 4 cores", 2, 1)],
)
def test_busy_machines_cause_few_false_alarms_in_two_days(machine: str, findings: int, notifications: int) -> None:
    result = detection.run_node((machine, 1), 5, 2.0, "vagus")["vagus"]
    assert result.notified is not None
    assert detection.summarize([result])["recall"] == 1.0
    assert len(result.false_alerts) <= findings
    assert len(result.notified.false_alerts) <= notifications
