"""Tests how early a disk that fills up quickly is notified."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import HealthHarness, disk


@pytest.mark.parametrize(("known_h", "within_min"), [(0.5, 115), (24, 75)], ids=["new disk", "known disk"])
def test_disk_that_fills_in_three_hours_is_notified_early(known_h: float, within_min: int) -> None:
    harness = HealthHarness(step_s=300)
    assert harness.live(known_h * 3600) == []
    [sent] = harness.live(within_min * 60, lambda node, s: {"disks": disk(0.4 + 0.2 * s / 3600)} if node == "a" else {})
    assert "will be full in about" in sent.text
