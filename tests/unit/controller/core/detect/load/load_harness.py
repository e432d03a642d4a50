"""Test helper: a machine that feeds the load detector in virtual time."""

from __future__ import annotations

from typing import Any

from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.load.facts import SpikeCause
from vagus_controller.core.detect.verdict import Verdict
from vagus_lab.offline.messages import config, report, system


class LoadHarness:
    """A node that reports its load every 2 s."""

    def __init__(self) -> None:
        self.detector = LoadDetector(config())
        self.now = 1000.0
        self.seq = 0
        self.verdict: Verdict | None = None

    def sample(self, step: float = 2.0, **metrics: Any) -> Verdict:
        self.now += step
        self.seq += 1
        links = metrics.pop("links", ())
        self.verdict = self.detector.on_report(
            "pi", report("pi", self.seq, system=system(**metrics), links=links), self.now
        )
        return self.verdict

    @property
    def causes(self) -> tuple[SpikeCause, ...]:
        """The causes of the current spike, most likely first."""
        return self.detector.causes["pi"]

    def run(self, seconds: float, **metrics: Any) -> list[str]:
        """Report `metrics` every 2 s for `seconds`, and return the detector's load state after each report."""
        return [self.sample(**metrics).state for _ in range(int(seconds / 2))]
