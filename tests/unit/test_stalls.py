"""Packets that are held and not lost: by a radio, a full uplink, a machine that stands still. All paths of a node share
it, so none of them is down; and a path that really dies is found as soon as ever."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from share import examples, share
from unit.link_world import DEGRADED, DOWN, SUSPECT, UP, Network
from vagus_agent.core import reflex

BOUND_S = 0.295
# One path's packets go so much later than the other's when a radio lets them go.
SKEW_S = 0.02


@dataclass
class Radio(Network):
    """`holds`: (node, "in" or "out") → from when until when it holds packets, of whatever path; `longer_s`: how much
    longer the backup's way is than the overlay's `way_s`."""

    holds: dict[tuple[str, str], tuple[float, float]] = field(default_factory=dict)
    last: str = "overlay"
    longer_s: float = 0.0
    way_s: float = 0.001
    may_move: bool = False

    def __post_init__(self) -> None:
        super().__post_init__()
        self.delay = self.pass_radio

    def pass_radio(self, sender: str, to: str, path: str) -> float:
        at = self.now
        for door in ((sender, "out"), (to, "in")):
            since, until = self.holds.get(door, (0.0, 0.0))
            if since <= at < until:
                at = until + (SKEW_S if path == self.last else 0.0)
        # In the order in which they were sent, one after the other.
        way_s = self.way_s + (self.longer_s if path == "backup" else 0.0)
        return at - self.now + way_s + self.random.uniform(0.0, 0.0005)

    def hold(self, node: str, seconds: float, ways: str) -> None:
        self.last = self.random.choice(["overlay", "backup"])
        for way in ways.split():
            self.holds[node, way] = self.now, self.now + seconds

    def moves(self) -> list[str]:
        """The pairs that an agent would move by itself, as it sees them now."""
        found = []
        for node, prober in self.probers.items():
            for peer in self.nodes:
                links = [link for link in prober.links if link.peer == peer]
                if links and reflex.decide("always", False, peer, links, "overlay", None):
                    found.append(f"{node} → {peer}")
        return found

    def turn(self, node: str) -> None:
        known = len(self.changes)
        super().turn(node)
        assert self.may_move or len(self.changes) == known or not self.moves()


def radio(seed: int, longer_s: float = 0.0, way_s: float = 0.001) -> Radio:
    network = Radio(("a", "b", "c"), seed, longer_s=longer_s, way_s=way_s)
    network.run(3)
    assert all(link.state is UP for prober in network.probers.values() for link in prober.links)
    network.changes.clear()
    return network


def cut_found_s(network: Radio) -> float:
    """How long both ends take to find the overlay of a and b cut."""
    network.may_move = True
    network.changes.clear()
    cut = network.now
    network.lost = lambda sender, to, path: path == "overlay" and {sender, to} == {"a", "b"}
    network.run(4)
    found = {node: change.at - cut for node, change in network.downs()}
    assert set(found) == {"a", "b"}
    assert network.downs("backup") == []
    return max(found.values())


@settings(max_examples=examples(25))
@given(seed=st.integers(0, 10_000), ways=st.sampled_from(["in", "out", "in out"]), both=st.booleans())
def test_a_radio_that_holds_packets_moves_nothing(seed: int, ways: str, both: bool) -> None:
    """For 100 to 600 ms, now and then 2 s, at one end or two."""
    network, rng = radio(seed), random.Random(seed)
    for _ in range(8):
        lasts_s = 2.0 if rng.random() < 0.15 else rng.uniform(0.1, 0.6)
        for node in "ab" if both else "a":
            network.hold(node, lasts_s, ways)
        network.run(lasts_s + rng.uniform(0.1, 2.0))
    assert network.downs() == network.downs("backup") == []
    network.run(1.5)
    assert cut_found_s(network) <= BOUND_S + 0.05


@settings(max_examples=examples(60))
@given(
    seed=st.integers(0, 10_000),
    ways=st.sampled_from(["in", "out", "in out"]),
    way_s=st.sampled_from([0.04, 0.08, 0.14]),
    longer_s=st.sampled_from([-0.03, 0.0, 0.05]),
    lasts_s=st.floats(0.02, 2.0),
)
def test_nor_does_the_first_stall_of_a_flawless_link_between_continents(seed, ways, way_s, longer_s, lasts_s) -> None:
    network = radio(seed, longer_s, way_s)
    network.run(4 + network.random.random())
    network.hold("a", lasts_s, ways)
    network.run(lasts_s + 1.5)
    assert network.downs() == network.downs("backup") == []


def test_nor_a_stall_whose_held_answers_make_the_shorter_backup_look_slow() -> None:
    network = Radio(("a", "b"), 1447, longer_s=-0.03, way_s=0.08)
    network.run(7.6389)
    network.hold("a", 0.2536, "out")
    network.run(2)
    assert network.downs() == []


@pytest.mark.parametrize("seed", range(4))
def test_the_alarmed_end_of_a_flawless_link_waits_for_no_round_trip_of_its_own(seed: int) -> None:
    network = radio(seed, way_s=0.14)
    network.run(5 + network.random.random())
    cut_found_s(network)
    suspected = next(change.at for _, change in network.changes if change.new is SUSPECT)
    assert max(change.at for _, change in network.downs()) - suspected < 0.28 + 0.05
    assert network.moves() == ["a → b", "b → a"]


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("longer_s", [-0.03, 0.0, 0.05])
def test_one_lost_packet_on_a_flawless_link_moves_nothing(seed: int, longer_s: float) -> None:
    network = radio(seed, longer_s, way_s=0.08)
    network.run(5 + network.random.random())
    left = [True]
    network.lost = lambda sender, to, path: path == "overlay" and bool(left) and left.pop()
    network.run(2)
    assert any(change.new is SUSPECT for _, change in network.changes)
    assert network.downs() == []


def test_a_distant_link_that_loses_packets_is_not_probed_without_end() -> None:
    network = radio(0, way_s=0.14)
    network.may_move = True
    network.lost = lambda sender, to, path: path == "overlay" and network.random.random() < 0.2
    link = network.probers["a"].links[0]
    before = link.sent
    network.run(60)
    assert link.sent - before < 3 * 60 / link.idle_interval
    assert link.loss(network.now, 60) > 0.2


@pytest.mark.parametrize("seed", range(4))
def test_a_distant_link_that_held_packets_is_given_more_time_for_a_minute(seed: int) -> None:
    def suspect_s(calm_s: float) -> float:
        network = radio(seed, way_s=0.08)
        network.hold("a", 0.5, "in out")
        network.run(calm_s)
        cut_found_s(network)
        return network.downs()[0][1].at - next(change.at for _, change in network.changes if change.new is SUSPECT)

    assert suspect_s(62) < 1.5 * 0.16
    assert suspect_s(30) >= 2.5 * 0.16 - 0.001


@pytest.mark.parametrize("seed", share(range(10)))
def test_held_packets_are_counted_at_both_ends(seed: int) -> None:
    network = radio(seed)
    for seconds in (0.4, 0.3, 2.0, 0.5, 0.6):
        network.hold("a", seconds, "in out")
        network.run(seconds + 2.0)
    for node, peer in ("ab", "ba", "ac", "ca"):
        [held] = [each for each in network.probers[node].stalls(network.now) if each.peer == peer]
        # Of 0.3 s, half may be over before anybody looks.
        assert 3 <= held.count <= 5
        assert 1.7 < held.longest_s < 2.1
    assert [each.peer for each in network.probers["b"].stalls(network.now)] == ["a"]
    network.run(61)
    assert network.probers["a"].stalls(network.now) == ()


def test_packets_that_are_lost_or_late_on_one_path_are_not_held() -> None:
    network = radio(0)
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
def test_an_answer_from_before_the_silence_is_no_proof(seed: int) -> None:
    network = radio(seed, longer_s=0.06)
    network.run(2)
    for _ in range(8):
        network.hold("a", 0.5, "out")
        network.run(2.5)
    assert network.downs() == []


@pytest.mark.parametrize("seed", share(range(5)))
@pytest.mark.parametrize("seconds", [3.5, 8.0])
def test_a_silence_of_all_paths_is_told_and_moves_nothing_when_it_ends(seed: int, seconds: float) -> None:
    network = radio(seed)
    network.hold("a", seconds, "in out")
    network.run(seconds - 0.05)
    for path in ("overlay", "backup"):
        assert {change.reason for _, change in network.downs(path)} == {f"{name} answers on no path" for name in "abc"}
        assert network.state("a", "b", path) is DOWN
    network.run(0.5)
    assert all(link.state is UP for prober in network.probers.values() for link in prober.links)


@pytest.mark.parametrize("seed", share(range(10)))
@pytest.mark.parametrize("seconds", [0.3, 2.0, 5.0])
def test_a_path_that_dies_in_a_silence_of_all_is_found_when_it_ends(seed: int, seconds: float) -> None:
    network = radio(seed)
    network.hold("a", seconds, "in out")
    network.run(seconds / 2)
    network.may_move = True
    network.lost = lambda sender, to, path: path == "overlay" and {sender, to} == {"a", "b"}
    # What was sent before the cut still comes.
    network.run(seconds / 2 + BOUND_S + 0.1)
    assert network.state("a", "b", "overlay") is network.state("b", "a", "overlay") is DOWN
    assert network.state("a", "b", "backup") is network.state("b", "a", "backup") is UP
    assert network.moves() == ["a → b", "b → a"]


@pytest.mark.parametrize("seed", share(range(5)))
@pytest.mark.parametrize(("seconds", "downs"), [(0.7, 0), (5.0, 20)])
def test_packets_that_all_paths_lose_for_a_while_move_nothing(seed: int, seconds: float, downs: int) -> None:
    """As a radio does that changes its access point."""
    network = radio(seed)
    for _ in range(5):
        network.lost = lambda sender, to, path: "a" in (sender, to)
        network.run(seconds)
        network.lost = lambda sender, to, path: False
        network.run(2)
        assert all(link.state in (UP, DEGRADED) for prober in network.probers.values() for link in prober.links)
    assert len(network.downs()) == len(network.downs("backup")) == downs


def test_a_backup_that_takes_longer_than_a_burst_is_proof_too() -> None:
    network = radio(0, longer_s=0.15)
    network.run(10)
    # its answer, and the wait for ours
    assert cut_found_s(network) <= BOUND_S + 0.3 + 0.08


@pytest.mark.parametrize("seed", share(range(20)))
def test_a_backup_that_loses_packets_is_proof_in_time(seed: int) -> None:
    network = radio(seed)
    network.may_move = True
    cut = network.now
    network.lost = lambda sender, to, path: path == "overlay" or network.random.random() < 0.1
    network.run(2)
    first = {(node, change.link.peer): change.at for node, change in reversed(network.downs())}
    assert len(first) == 6
    assert max(first.values()) - cut <= BOUND_S + 0.1


def test_a_peer_that_is_gone_is_down_on_all_paths() -> None:
    network = radio(0)
    network.stalled_until["b"] = network.now + 60
    network.run(2.9)
    assert {network.state("a", "b", path) for path in ("overlay", "backup")} == {SUSPECT}
    network.run(0.5)
    assert {network.state("a", "b", path) for path in ("overlay", "backup")} == {DOWN}
    assert {network.state("a", "c", path) for path in ("overlay", "backup")} == {UP}
