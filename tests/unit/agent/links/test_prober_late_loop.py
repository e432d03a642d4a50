"""Tests that a node whose event loop always wakes up late still detects a dead path, only more slowly."""

from __future__ import annotations

import pytest

from support.seed_share import share
from unit.agent.links.network_harness import DOWN, SUSPECT, ProbeNetwork

pytestmark = pytest.mark.slow


class LateLoopNetwork(ProbeNetwork):
    """A network whose `late_nodes` stall for `lag_s` after each loop iteration before they read queued packets."""

    late_nodes: tuple[str, ...] = ()
    lag_s: float = 0.0

    def run_iteration(self, node: str) -> None:
        super().run_iteration(node)
        if node in self.late_nodes:
            self.stalled_until[node] = self.now + self.lag_s

    def run(self, seconds: float) -> None:
        """Advance in 1 ms steps, so that a node reads its queued packets as soon as it wakes up."""
        end = self.now + seconds
        while self.now < end:
            super().run(min(0.001, end - self.now))
            for node in self.late_nodes:
                if self.waiting[node] and self.stalled_until.get(node, 0.0) <= self.now:
                    self.run_iteration(node)


def late_network(seed: int, seconds: float, *nodes: str) -> LateLoopNetwork:
    network = LateLoopNetwork(("a", "b", "c"), seed)
    network.run(3)
    network.late_nodes, network.lag_s = nodes, seconds
    network.run(3)
    return network


@pytest.mark.parametrize("nodes", ["a", "abc"])
@pytest.mark.parametrize("seconds", [0.012, 0.03, 0.1])
def test_late_event_loop_does_not_mark_a_working_path_down(seconds: float, nodes: str) -> None:
    network = late_network(0, seconds, *nodes)
    network.run(30)
    assert network.down_changes() == network.down_changes("backup") == []


@pytest.mark.parametrize("nodes", ["a", "abc"])
@pytest.mark.parametrize("seconds", [0.012, 0.03, 0.1, 0.3])
@pytest.mark.parametrize("seed", share(range(3)))
def test_late_event_loop_still_detects_a_dead_path(seed: int, seconds: float, nodes: str) -> None:
    network = late_network(seed, seconds, *nodes)
    network.lost = lambda sender, to, path: path == "overlay" and {sender, to} == {"a", "b"}
    # Allow the normal detection time of 0.385 s, plus the loop's delay for each step of the detection: noticing the
    # cut, two missed probes, five quick follow-up probes, and the final wait for a late reply.
    network.run(0.385 + 10 * seconds + min(seconds, 0.5))
    assert network.state("a", "b", "overlay") is network.state("b", "a", "overlay") is DOWN


def test_verification_of_dead_path_ends_despite_late_event_loop() -> None:
    network = late_network(0, 0.1, "a")
    network.lost = lambda sender, to, path: path == "overlay"
    network.verify("a", "b", "overlay")
    # The verification normally takes 1 s. Add 0.5 s because this node stalls, 0.2 s for the last loop iteration, and
    # four times the measured delay of its event loop (`own_lag`).
    network.run(1.7 + 4 * max(link.round_trip.own_lag for link in network.probers["a"].links))
    [proof] = network.probers["a"].proofs
    assert not proof.ok
    assert network.state("a", "b", "overlay") is DOWN


@pytest.mark.parametrize("seed", share(range(5)))
@pytest.mark.parametrize("node", ["a", "b"])
def test_end_of_cpu_shortage_is_not_mistaken_for_a_late_event_loop(seed: int, node: str) -> None:
    """Probe deadlines are extended while a node or its peer is short of CPU.

    When the shortage ends, a deadline may jump into the past although the event loop was not late.
    """
    network = late_network(seed, 0.03, "a")
    network.probers[node].set_starved(True)
    network.run(1)
    network.late_nodes = ()
    network.run(1)
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(0.5)
    assert network.state("a", "b", "overlay") is SUSPECT, "precondition: the link must still be suspect"
    network.probers["a"].pop_worst_lag()
    network.probers[node].set_starved(False)
    network.run(1)
    assert network.state("a", "b", "overlay") is DOWN
    assert network.probers["a"].pop_worst_lag() < 0.01
