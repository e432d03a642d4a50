"""Tests network stalls, in which Wi-Fi, a full uplink or a frozen machine delays packets without losing them.

A stall affects all paths of a node, so no path may be marked down. A path that really dies must still be detected in
the usual time.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from support.seed_share import examples, share
from unit.agent.links.network_harness import DEGRADED, DOWN, SUSPECT, UP, ProbeNetwork
from vagus_agent.failover.selection import reflex

pytestmark = pytest.mark.slow

BOUND_S = 0.385
# When a stall ends, one path's packets are released this many seconds after the other's.
SKEW_S = 0.02


@dataclass
class StallingNetwork(ProbeNetwork):
    """A network whose nodes can stall, as on Wi-Fi.

    `stall_periods` maps `(node, "in" or "out")` to the start and end of a stall on all paths. `one_way_s` is the
    overlay's one-way delay, and `backup_extra_s` is the backup's extra delay.
    """

    stall_periods: dict[tuple[str, str], tuple[float, float]] = field(default_factory=dict)
    late_path: str = "overlay"
    backup_extra_s: float = 0.0
    one_way_s: float = 0.001
    may_move: bool = False

    def __post_init__(self) -> None:
        super().__post_init__()
        self.delay = self.packet_delay

    def packet_delay(self, sender: str, to: str, path: str) -> float:
        released_at = self.now
        for key in ((sender, "out"), (to, "in")):
            since, until = self.stall_periods.get(key, (0.0, 0.0))
            if since <= released_at < until:
                released_at = until + (SKEW_S if path == self.late_path else 0.0)
        # A little jitter makes packets that are released together arrive one at a time.
        one_way_s = self.one_way_s + (self.backup_extra_s if path == "backup" else 0.0)
        return released_at - self.now + one_way_s + self.random.uniform(0.0, 0.0005)

    def start_stall(self, node: str, seconds: float, directions: str) -> None:
        self.late_path = self.random.choice(["overlay", "backup"])
        for direction in directions.split():
            self.stall_periods[node, direction] = self.now, self.now + seconds

    def reflex_moves(self) -> list[str]:
        """Return the pairs whose traffic an agent would now move by itself."""
        pairs = []
        for node, prober in self.probers.items():
            for peer in self.nodes:
                links = [link for link in prober.links if link.peer == peer]
                if links and reflex.decide("always", False, peer, links, "overlay", None):
                    pairs.append(f"{node} → {peer}")
        return pairs

    def run_iteration(self, node: str) -> None:
        changes_before = len(self.changes)
        super().run_iteration(node)
        assert self.may_move or len(self.changes) == changes_before or not self.reflex_moves()


def stalling_network(seed: int, backup_extra_s: float = 0.0, one_way_s: float = 0.001) -> StallingNetwork:
    network = StallingNetwork(("a", "b", "c"), seed, backup_extra_s=backup_extra_s, one_way_s=one_way_s)
    network.run(3)
    assert all(link.state is UP for prober in network.probers.values() for link in prober.links)
    network.changes.clear()
    return network


def measure_detection_s(network: StallingNetwork) -> float:
    """Cut the overlay between a and b, and return the seconds until both ends have detected it."""
    network.may_move = True
    network.changes.clear()
    cut_at = network.now
    network.lost = lambda sender, to, path: path == "overlay" and {sender, to} == {"a", "b"}
    network.run(4)
    delays = {node: change.at - cut_at for node, change in network.down_changes()}
    assert set(delays) == {"a", "b"}
    assert network.down_changes("backup") == []
    return max(delays.values())


@settings(max_examples=examples(25))
@given(seed=st.integers(0, 10_000), directions=st.sampled_from(["in", "out", "in out"]), both=st.booleans())
def test_wifi_stalls_cause_no_move_and_do_not_slow_detection(seed: int, directions: str, both: bool) -> None:
    """The stalls last 100 to 600 ms, occasionally 2 s, and hit one end or both."""
    network, rng = stalling_network(seed), random.Random(seed)
    for _ in range(8):
        duration_s = 2.0 if rng.random() < 0.15 else rng.uniform(0.1, 0.6)
        for node in "ab" if both else "a":
            network.start_stall(node, duration_s, directions)
        network.run(duration_s + rng.uniform(0.1, 2.0))
    assert network.down_changes() == network.down_changes("backup") == []
    network.run(1.5)
    assert measure_detection_s(network) <= BOUND_S + 0.05


@settings(max_examples=examples(60))
@given(
    seed=st.integers(0, 10_000),
    directions=st.sampled_from(["in", "out", "in out"]),
    one_way_s=st.sampled_from([0.04, 0.08, 0.14]),
    backup_extra_s=st.sampled_from([-0.03, 0.0, 0.05]),
    duration_s=st.floats(0.02, 2.0),
)
@example(seed=9, directions="out", one_way_s=0.04, backup_extra_s=-0.03, duration_s=0.28125)
@example(seed=364, directions="out", one_way_s=0.04, backup_extra_s=-0.03, duration_s=0.3058)
def test_first_stall_on_a_long_distance_link_causes_no_move(
    seed, directions, one_way_s, backup_extra_s, duration_s
) -> None:
    network = stalling_network(seed, backup_extra_s, one_way_s)
    network.run(4 + network.random.random())
    network.start_stall("a", duration_s, directions)
    network.run(duration_s + 1.5)
    assert network.down_changes() == network.down_changes("backup") == []


def test_stall_marks_no_link_down_when_the_backup_is_the_faster_path() -> None:
    network = StallingNetwork(("a", "b"), 1447, backup_extra_s=-0.03, one_way_s=0.08)
    network.run(7.6389)
    network.start_stall("a", 0.2536, "out")
    network.run(2)
    assert network.down_changes() == []


@pytest.mark.parametrize("seed", range(4))
def test_both_ends_of_a_distant_link_confirm_a_failure_in_about_two_round_trips(seed: int) -> None:
    network = stalling_network(seed, one_way_s=0.14)
    network.run(5 + network.random.random())
    measure_detection_s(network)
    suspected = next(change.at for _, change in network.changes if change.new is SUSPECT)
    first, second = (change.at for _, change in network.down_changes())
    assert first - suspected == pytest.approx(0.28 + 0.3, abs=0.05)
    # The other end starts its burst with its own missed probe, or at the latest when the warning arrives.
    assert second - first <= 0.14
    assert network.reflex_moves() == ["a → b", "b → a"]


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("backup_extra_s", [-0.03, 0.0, 0.05])
def test_one_lost_packet_does_not_mark_a_healthy_link_down(seed: int, backup_extra_s: float) -> None:
    network = stalling_network(seed, backup_extra_s, one_way_s=0.08)
    network.run(5 + network.random.random())
    pending_drops = [True]
    network.lost = lambda sender, to, path: path == "overlay" and bool(pending_drops) and pending_drops.pop()
    network.run(2)
    assert any(change.new is SUSPECT for _, change in network.changes)
    assert network.down_changes() == []


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    ("one_way_s", "rise_s", "max_ends"), [(0.08, 0.15, 0), (0.14, 0.15, 0), (0.08, 0.35, 1), (0.14, 0.5, 1)]
)
def test_sudden_rise_of_the_round_trip_never_marks_a_distant_link_down_at_both_ends(
    seed: int, one_way_s: float, rise_s: float, max_ends: int
) -> None:
    """After a large rise, the end that was warned may give up before its replies arrive. A move needs both ends."""
    network = stalling_network(seed, one_way_s=one_way_s)
    network.run(5 + network.random.random())
    network.delay = lambda sender, to, path: one_way_s + (rise_s / 2 if path == "overlay" else 0.0)
    network.may_move = True
    network.run(10)
    ends = Counter(frozenset((node, change.link.peer)) for node, change in network.down_changes())
    assert max(ends.values(), default=0) <= max_ends


def test_probe_rate_on_distant_lossy_link_stays_bounded() -> None:
    network = stalling_network(0, one_way_s=0.14)
    network.may_move = True
    network.lost = lambda sender, to, path: path == "overlay" and network.random.random() < 0.2
    link = network.probers["a"].links[0]
    before = link.sent
    network.run(60)
    assert link.sent - before < 3 * 60 / link.schedule.idle_interval
    assert link.loss(network.now, 60) > 0.2


@pytest.mark.parametrize("seed", share(range(10)))
def test_network_stalls_are_counted_at_both_ends(seed: int) -> None:
    network = stalling_network(seed)
    for seconds in (0.4, 0.3, 2.0, 0.5, 0.6):
        network.start_stall("a", seconds, "in out")
        network.run(seconds + 2.0)
    for node, peer in ("ab", "ba", "ac", "ca"):
        [stall_report] = [stall for stall in network.probers[node].stalls(network.now) if stall.peer == peer]
        # The shortest of the stalls (0.3 s) may go uncounted, because half of it can pass before the next probe is
        # sent.
        assert 3 <= stall_report.count <= 5
        assert 1.7 < stall_report.longest_s < 2.1
    assert [stall.peer for stall in network.probers["b"].stalls(network.now)] == ["a"]
    network.run(61)
    assert network.probers["a"].stalls(network.now) == ()


def test_packet_loss_or_a_delay_on_only_one_path_is_not_counted_as_a_stall() -> None:
    network = stalling_network(0)
    for _ in range(5):
        network.lost = lambda sender, to, path: "a" in (sender, to)
        network.run(0.5)
        network.lost = lambda sender, to, path: False
        network.run(2)
    delay = network.delay
    network.may_move = True
    network.delay = lambda sender, to, path: delay(sender, to, path) + (0.3 if path == "overlay" else 0.0)
    network.run(2)
    network.delay = delay
    network.run(2)
    assert all(prober.stalls(network.now) == () for prober in network.probers.values())


@pytest.mark.parametrize("seed", share(range(20)))
def test_late_reply_over_the_backup_does_not_make_a_stalled_overlay_look_dead(seed: int) -> None:
    network = stalling_network(seed, backup_extra_s=0.06)
    network.run(2)
    for _ in range(8):
        network.start_stall("a", 0.5, "out")
        network.run(2.5)
    assert network.down_changes() == []


@pytest.mark.parametrize("seed", share(range(5)))
@pytest.mark.parametrize("seconds", [3.5, 8.0])
def test_long_stall_on_all_paths_is_reported_but_causes_no_move(seed: int, seconds: float) -> None:
    network = stalling_network(seed)
    network.start_stall("a", seconds, "in out")
    network.run(seconds - 0.05)
    for path in ("overlay", "backup"):
        assert {change.reason for _, change in network.down_changes(path)} == {
            f"{name} answers on no path" for name in "abc"
        }
        assert network.state("a", "b", path) is DOWN
    network.run(0.5)
    assert all(link.state is UP for prober in network.probers.values() for link in prober.links)


@pytest.mark.parametrize("seed", share(range(10)))
@pytest.mark.parametrize("seconds", [0.3, 2.0, 5.0])
def test_path_that_dies_during_a_stall_is_detected_afterwards(seed: int, seconds: float) -> None:
    network = stalling_network(seed)
    network.start_stall("a", seconds, "in out")
    network.run(seconds / 2)
    network.may_move = True
    network.lost = lambda sender, to, path: path == "overlay" and {sender, to} == {"a", "b"}
    # Packets sent before the cut still arrive.
    network.run(seconds / 2 + BOUND_S + 0.1)
    assert network.state("a", "b", "overlay") is network.state("b", "a", "overlay") is DOWN
    assert network.state("a", "b", "backup") is network.state("b", "a", "backup") is UP
    assert network.reflex_moves() == ["a → b", "b → a"]


@pytest.mark.parametrize("seed", share(range(5)))
@pytest.mark.parametrize(("seconds", "downs"), [(0.7, 0), (5.0, 20)])
def test_temporary_loss_on_all_paths_causes_no_move(seed: int, seconds: float, downs: int) -> None:
    """This happens when Wi-Fi roams to another access point."""
    network = stalling_network(seed)
    for _ in range(5):
        network.lost = lambda sender, to, path: "a" in (sender, to)
        network.run(seconds)
        network.lost = lambda sender, to, path: False
        network.run(2)
        assert all(link.state in (UP, DEGRADED) for prober in network.probers.values() for link in prober.links)
    assert len(network.down_changes()) == len(network.down_changes("backup")) == downs


def test_dead_overlay_is_detected_even_with_a_slow_backup() -> None:
    network = stalling_network(0, backup_extra_s=0.15)
    network.run(10)
    # Also allow for the backup's round trip (0.3 s) and the final wait for a late reply (0.08 s).
    assert measure_detection_s(network) <= BOUND_S + 0.3 + 0.08


@pytest.mark.parametrize("seed", share(range(20)))
def test_dead_overlay_is_detected_in_time_despite_lossy_backup(seed: int) -> None:
    network = stalling_network(seed)
    network.may_move = True
    cut_at = network.now
    network.lost = lambda sender, to, path: path == "overlay" or network.random.random() < 0.1
    network.run(2)
    first = {(node, change.link.peer): change.at for node, change in reversed(network.down_changes())}
    assert len(first) == 6
    assert max(first.values()) - cut_at <= BOUND_S + 0.1


def test_unresponsive_peer_is_marked_down_on_all_paths() -> None:
    network = stalling_network(0)
    network.stalled_until["b"] = network.now + 60
    network.run(2.9)
    assert {network.state("a", "b", path) for path in ("overlay", "backup")} == {SUSPECT}
    network.run(0.5)
    assert {network.state("a", "b", path) for path in ("overlay", "backup")} == {DOWN}
    assert {network.state("a", "c", path) for path in ("overlay", "backup")} == {UP}
