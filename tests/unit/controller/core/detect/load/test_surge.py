"""Tests the detection of surges, in which a node's load rises well above its usual level (its baseline).

The detector must react quickly, ignore short bursts and learn each node's baseline.
"""

from __future__ import annotations

import tracemalloc
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_controller.config import LoadConfig
from vagus_controller.core.detect.load.surge import Surge

STEP_S = 2.0
DAY_S = 86400.0


class SurgeHarness:
    """Feeds a surge detector one sample every 2 s. Load levels are in tasks per core."""

    def __init__(self, baseline: float = 0.25) -> None:
        self.settings = LoadConfig()
        self.surge = Surge(self.settings, baseline)
        self.now = 1000.0

    def run(self, level: float, seconds: float, *, noise: float = 0.0, seed: int = 1) -> float | None:
        """Run at `level`, and return the seconds until a surge was detected, or None if none is active at the end."""
        rng, detected_s = Random(seed), None
        for second in range(2, round(seconds) + 1, 2):
            self.now += STEP_S
            value = max(0.0, level + rng.uniform(-noise, noise))
            if self.surge.update(self.settings, value, STEP_S, self.now) and detected_s is None:
                detected_s = float(second)
        return detected_s if self.surge.active else None


@pytest.mark.slow
@pytest.mark.parametrize(("tasks", "within_s"), [(8, 28.0), (12, 14.0), (15, 8.0), (25, 6.0), (60, 6.0)])
def test_larger_rise_in_load_is_detected_sooner(tasks: int, within_s: float) -> None:
    node = SurgeHarness()
    node.run(0.25, 12 * 3600.0)
    detected_s = node.run(0.25 + tasks / 4, 60.0)
    assert detected_s is not None
    assert detected_s <= within_s


def test_a_single_sample_is_no_surge_however_high() -> None:
    node = SurgeHarness()
    node.run(0.25, 600.0)
    assert node.run(1000.0, 2.0) is None
    assert node.run(0.25, 60.0) is None


def test_hourly_job_is_learned_as_normal_but_a_higher_load_is_still_detected() -> None:
    node = SurgeHarness()
    detected_s = []
    for _ in range(24):
        node.run(0.25, 3540.0)
        detected_s.append(node.run(1.5, 60.0, noise=0.5))
    assert set(detected_s[3:]) == {None}
    assert (node.run(0.25, 600.0), node.run(4.0, 20.0)) != (None, None)


def test_hourly_job_that_overruns_is_detected_as_a_surge() -> None:
    node = SurgeHarness()
    for _ in range(12):
        node.run(0.25, 3540.0)
        assert node.run(1.6, 60.0) is None
    assert node.run(0.25, 3540.0) is None
    detected_s = node.run(2.0, 240.0)
    assert detected_s is not None
    assert 90.0 <= detected_s <= 120.0


def test_ordinary_job_after_an_idle_day_is_not_a_surge() -> None:
    node = SurgeHarness()
    node.run(0.25, DAY_S)
    assert node.run(0.25 + 6 / 4, 20.0) is None
    node.run(0.25, 600.0)
    assert node.run(0.25 + 5 / 4, 90.0) is None
    node.run(0.25, 600.0)
    assert node.run(0.25 + 8 / 4, 28.0) is not None


def test_one_surge_does_not_hide_another_at_the_same_time_next_day() -> None:
    node = SurgeHarness()
    node.run(0.25, 7 * 3600.0)
    assert node.run(6.0, 1800.0) is not None
    node.run(0.25, 23.5 * 3600.0)
    assert node.run(4.0, 30.0) is not None


def test_surge_does_not_change_what_counts_as_normal() -> None:
    node = SurgeHarness()
    node.run(0.25, 6 * 3600.0)
    before = node.surge.usual
    assert node.run(4.0, 600.0) is not None
    node.run(0.25, 120.0)
    assert not node.surge.active
    assert node.surge.usual == pytest.approx(before, abs=0.05)
    assert node.run(3.0, 900.0) is not None
    assert node.run(3.0, 8 * 3600.0) is not None


def test_moderate_lasting_load_is_learned_as_normal_within_an_hour() -> None:
    node = SurgeHarness()
    node.run(0.25, 3600.0)
    assert node.run(1.25, 3600.0) is None
    assert node.surge.average == pytest.approx(1.25, abs=0.1)


def test_load_marked_as_harmless_causes_no_surge_and_does_not_raise_the_baseline() -> None:
    excused, other = SurgeHarness(), SurgeHarness()
    for node, excuse in ((excused, 4.0), (other, 0.0)):
        for _ in range(60):
            node.now += STEP_S
            node.surge.update(node.settings, 4.0, STEP_S, node.now, excused=excuse)
    assert (excused.surge.active, other.surge.active) == (False, True)
    assert excused.surge.average == 0.25


def test_very_high_constant_load_is_never_learned_as_normal() -> None:
    below, above = SurgeHarness(2.5), SurgeHarness(2.5)
    for hour in range(12):
        below.run(2.5, 3600.0, noise=0.5, seed=hour)
    assert not below.surge.active
    above.run(6.0, 12 * 3600.0)
    assert above.surge.active


@given(
    st.floats(0.0, 2.0),
    st.floats(0.0, 900.0),
    st.floats(3.0, 20.0),
    st.floats(4.0, 600.0),
    st.floats(0.0, 0.5),
    st.integers(0, 1000),
)
def test_surge_ends_within_a_minute_after_load_drops(
    before: float, warmup_s: float, increase: float, duration_s: float, noise: float, seed: int
) -> None:
    node = SurgeHarness(before)
    node.run(before, warmup_s, noise=noise, seed=seed)
    node.run(before + increase, duration_s, noise=noise, seed=seed)
    node.run(before, 60.0, noise=noise, seed=seed)
    assert not node.surge.active
    assert node.run(before, 600.0, noise=noise, seed=seed) is None


def test_surge_ends_only_when_load_is_close_to_its_usual_level() -> None:
    node = SurgeHarness()
    node.run(0.25, 3600.0)
    assert node.run(4.0, 60.0) is not None
    assert node.run(1.4, 7200.0) is not None
    assert node.run(1.0, 60.0) is None
    assert node.run(1.4 + 4.0, 20.0) is not None


LEVELS = st.one_of(st.floats(0.0, 20.0), st.floats(0.0, 1e6))


@given(st.lists(st.tuples(LEVELS, st.floats(0.0, 1e5), st.floats(0.0, 7.0)), max_size=60), st.floats(0.0, 1e6))
def test_surge_ends_after_an_idle_minute_whatever_load_came_before(
    samples: list[tuple[float, float, float]], baseline: float
) -> None:
    nodes = [SurgeHarness(baseline), SurgeHarness(baseline)]
    for level, step, excused in samples:
        for node in nodes:
            node.now += step
            node.surge.update(node.settings, level, step, node.now, excused=excused)
        assert nodes[0].surge.active == nodes[1].surge.active
        assert nodes[0].surge.usual == nodes[1].surge.usual <= 3.0
    nodes[0].run(0.0, 60.0)
    assert not nodes[0].surge.active


def test_surge_detector_memory_is_bounded() -> None:
    tracemalloc.start()
    before = tracemalloc.get_traced_memory()[0]
    detectors = [Surge(LoadConfig(), 0.25) for _ in range(200)]
    for surge in detectors:
        for index in range(60):
            surge.update(LoadConfig(), 0.25 + index % 7, STEP_S, 1000.0 + index * 60.0)
    used = (tracemalloc.get_traced_memory()[0] - before) / len(detectors)
    tracemalloc.stop()
    assert used <= 1024
