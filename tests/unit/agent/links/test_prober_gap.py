"""Tests the measurement of the gap, the time for which a path switch interrupts traffic, in virtual time.

The measurement's packets are not tied to a path. They follow the kernel's route like real traffic.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unit.agent.failover.selection.selector_harness import SelectorHarness
from unit.agent.links.network_harness import ProbeNetwork, healthy_network
from vagus_agent.links.move_checks import TrafficGap
from vagus_agent.links.prober import ProbeDatagram
from vagus_protocol.messages import Assignment, Desired

PROBE_INTERVAL_S = 0.02
MEASUREMENT_S = 4.0


def measure_gap(network: ProbeNetwork, *, silent: tuple[float, float] = (0, 0), switch_s: float = 0.1) -> TrafficGap:
    """Return the seconds of interruption that node "a" measures while it moves to the backup.

    The kernel routes over the overlay for the first `switch_s` seconds. The measurement's packets are dropped during
    the interval `silent`, given in seconds from the start of the measurement.
    """
    start = network.now
    pinned = network.transmit

    def transmit(sender: str, sends: list[ProbeDatagram]) -> None:
        for send in sends:
            if send.pinned:
                pinned(sender, [send])
            elif not silent[0] <= network.now - start < silent[1]:
                route = "overlay" if network.now - start < switch_s else "backup"
                pinned(sender, [ProbeDatagram(send.peer, route, send.data)])

    network.transmit = transmit  # type: ignore[method-assign]
    network.measure("a", "b", "backup")
    network.run(MEASUREMENT_S)
    [gap] = network.probers["a"].gaps
    return gap


def test_path_switch_without_packet_loss_measures_no_interruption() -> None:
    assert measure_gap(healthy_network()) == TrafficGap("b", "backup", 0.0)


@pytest.mark.parametrize("silent", [(0.1, 0.35), (0.0, 0.2), (1.0, 1.03), (2.5, 3.0)])
def test_measured_interruption_is_accurate_to_two_probe_intervals(silent: tuple[float, float]) -> None:
    gap = measure_gap(healthy_network(), silent=silent)
    assert gap.seconds == pytest.approx(silent[1] - silent[0], abs=2 * PROBE_INTERVAL_S + 0.001)


def test_interruption_spans_the_whole_measurement_when_no_probe_returns() -> None:
    assert measure_gap(healthy_network(), silent=(0, 99)).seconds == pytest.approx(3.0, abs=2 * PROBE_INTERVAL_S)


@given(st.floats(0.002, 0.15), st.floats(0.002, 0.15))
@pytest.mark.slow
def test_latency_difference_between_paths_is_not_an_interruption(overlay: float, backup: float) -> None:
    network = healthy_network()
    network.delay = lambda sender, to, path: overlay if path == "overlay" else backup
    # Let the probers learn the usual round-trip time of both paths.
    network.run(10)
    assert measure_gap(network).seconds == 0.0


def test_stalled_path_counts_as_an_interruption_even_without_packet_loss() -> None:
    network = healthy_network()
    start = network.now

    def delay(sender: str, to: str, path: str) -> float:
        return max(0.001, start + 1.25 - network.now) if start + 1.0 <= network.now else 0.001

    network.delay = delay
    assert measure_gap(network).seconds == pytest.approx(0.25, abs=2 * PROBE_INTERVAL_S)


def test_measuring_an_interruption_does_not_affect_link_loss_or_state() -> None:
    network = healthy_network()
    measure_gap(network, silent=(0, 99))
    assert network.changes == []
    assert all(link.loss(network.now, 10) == 0 for link in network.probers["a"].links)


def assign(harness: SelectorHarness, generation: int, path: str, *, trial: bool, drill: bool = False) -> None:
    assignment = Assignment(path=path, trial=trial, drill=drill)
    harness.selector.on_desired(
        Desired(
            v=1, fleet="t", node="a", controller="x", epoch=1, generation=generation, assignments={"b": assignment}
        ),
        harness.now,
    )


def test_drill_starts_measuring_the_interruption_before_it_moves_traffic() -> None:
    harness = SelectorHarness()
    assign(harness, 1, "backup", trial=True, drill=True)
    assert [(peer, path) for peer, path in harness.selector.pop_measure_requests()] == [("b", "backup")]
    assert harness.paths["b"] == "overlay", "the measurement must start before the route changes"
    harness.apply_actions()
    assert harness.verification("b").gap_s is None
    harness.selector.on_gap(TrafficGap("b", "backup", 0.04))
    harness.apply_actions()
    assert harness.verification("b").gap_s == 0.04
    assign(harness, 2, "overlay", trial=True, drill=True)
    harness.apply_actions()
    assert harness.verification("b").gap_s is None
    harness.selector.on_gap(TrafficGap("b", "backup", 0.5))
    harness.apply_actions()
    assert harness.verification("b").gap_s is None, "the gap belongs to another move"


def test_interruption_is_not_measured_for_moves_outside_drills() -> None:
    harness = SelectorHarness()
    assign(harness, 1, "backup", trial=True)
    assign(harness, 2, "backup", trial=False)
    assert harness.selector.pop_measure_requests() == []
