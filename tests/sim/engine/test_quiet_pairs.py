"""Tests that the controller samples a pair without traffic only as often as it is probed, and misses no fault."""

from __future__ import annotations

import pytest

from sim.engine.engine_harness import NODES, ControllerHarness
from vagus_controller.config import QualityConfig
from vagus_lab.offline import messages as build

PAIR, QUIET_S = ("a", "b"), 18.0
QUALITY = QualityConfig(mode="auto")


class QuietFleet(ControllerHarness):
    def __init__(self):
        self.every_s, self.overlay = QUIET_S, {}
        super().__init__(quality=QUALITY)
        self.run(200)

    def report(self):
        self.seq += 1
        for node in NODES:
            self.receive(node, "report", build.report(node, self.seq, links=self.links(node)))

    def links(self, node):
        return tuple(
            build.link(peer, path, **{"rtt_s": 0.04, "every_s": self.every_s, **self._fault(node, peer, path)})
            for peer in NODES
            if peer != node
            for path in build.PATHS
        )

    def _fault(self, node, peer, path):
        return self.overlay if {node, peer} == set(PAIR) and path == "overlay" else {}

    def count_measurements(self, seconds):
        times = set()
        for _ in range(seconds):
            self.run(1, answering=False)
            times.add(self.engine.links.status(self.engine.fleet, PAIR, "overlay", self.now).figures.at)
        return len(times)

    @property
    def path(self):
        return self.engine.failover.intent(self.engine.fleet, PAIR).path


@pytest.fixture
def fleet():
    return QuietFleet()


def test_quiet_pair_is_measured_once_for_each_probe_until_it_gets_traffic(fleet):
    assert fleet.count_measurements(90) in (5, 6)
    fleet.every_s = 4.0
    assert fleet.count_measurements(10) == 10


def test_quiet_pair_leaves_a_slow_path_at_most_one_probe_later(fleet):
    fleet.overlay = {"rtt_s": 0.4}
    fleet.run(QUALITY.for_s - 1)
    assert fleet.path == "overlay"
    fleet.run(QUIET_S + 3)
    assert fleet.path == "backup"


def test_quiet_pair_leaves_a_dead_path_at_once(fleet):
    fleet.overlay = {"state": "down"}
    fleet.run(0.5)
    assert fleet.path == "backup"
