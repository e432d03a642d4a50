"""Tests the wording of a load spike's reason."""

from __future__ import annotations

from vagus_controller.core.detect.load import text
from vagus_controller.core.detect.load.facts import SpikeCause


def test_spike_reason_lists_its_causes_in_order() -> None:
    causes = (SpikeCause("process", processes=("k3s",), cores=(3.5,)), SpikeCause("throttled"))
    assert text.spike(8.0, 0.5, 1, causes) == (
        "8 tasks are running or waiting (normally at most 1), and the node has 1 core. "
        "Likely cause: CPU use by k3s (3.5 cores) and CPU throttling"
    )


def test_spike_without_a_specific_cause_is_blamed_on_the_cpu() -> None:
    assert text.describe(SpikeCause("cpu", 0)) == "heavy CPU use"
