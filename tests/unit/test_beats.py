"""Tests beats, which are probes that get no reply. They must save packets without delays or false alarms."""

import random
import statistics

import pytest

from unit.link_world import DEGRADED, SUSPECT, Network
from vagus_agent.links import pace, prober
from vagus_protocol.probe import Kind


class Tapped(Network):
    def transmit(self, sender, sends):
        self.kinds += [(sender, send.data[4]) for send in sends if send.path == "overlay"]
        super().transmit(sender, sends)

    def __post_init__(self):
        super().__post_init__()
        self.kinds = []

    def beating(self, seconds=3.0):
        self.kinds = []
        self.run(seconds)
        return {sender for sender, kind in self.kinds if kind == Kind.BEAT}


def calm(seed=0, trip_s=0.002):
    network = Tapped(("a", "b"), seed, delay=lambda *_: trip_s / 2)
    watch(network, "a", "b")
    network.run(15 + random.Random(seed).uniform(0, 2))
    network.changes.clear()
    return network


def watch(network, *watchers):
    for node, peer in ("ab", "ba"):
        network.probers[node].set_pace({peer} if node in watchers else set(), {peer: "overlay"}, network.now)
        network.due[node] = network.now


def found_after(seed, trip_s, senders):
    """Drop the overlay packets of `senders`, and return the seconds until both ends report the link down."""
    network = calm(seed, trip_s)
    at = network.now
    network.lost = lambda sender, to, path: path == "overlay" and sender in senders
    network.run(2)
    assert {node for node, _ in network.downs()} == {"a", "b"}
    return max(change.at for _, change in network.downs()) - at


@pytest.mark.parametrize("trip_s", [0.002, 0.04, 0.16, 0.28])
@pytest.mark.parametrize(("senders", "later_s"), [("ab", 0.01), ("a", 0.135), ("b", 0.135)])
def test_beats_detect_cuts_at_most_half_an_interval_later_than_echoes(monkeypatch, trip_s, senders, later_s):
    assert calm(0, trip_s).beating() == {"a", "b"}
    beats = [found_after(seed, trip_s, senders) for seed in range(20)]
    monkeypatch.setattr(pace, "may_beat", lambda *_: False)
    echoes = [found_after(seed, trip_s, senders) for seed in range(20)]
    assert statistics.mean(beats) <= statistics.mean(echoes) + later_s
    assert max(beats) <= max(echoes) + later_s


def test_agent_of_an_older_release_gets_only_ordinary_probes(monkeypatch):
    monkeypatch.setattr(prober, "own_boot", lambda boot: boot)
    network = calm()
    assert not network.beating()
    assert all(link.promised_at == float("inf") for each in network.probers.values() for link in each.links)


def test_probes_are_answered_when_only_one_end_watches_the_link():
    network = calm()
    watch(network, "a")
    network.run(1)
    assert not network.beating(30)


@pytest.mark.parametrize("seed", range(5))
def test_changing_the_probe_rate_causes_no_false_alarm(seed):
    network, rng = calm(seed, 0.04), random.Random(seed)
    for _ in range(30):
        watch(network, *rng.choice(["ab", "ab", "a", "b", ""]))
        network.run(rng.uniform(0, 3))
    watch(network, "a", "b")
    network.run(3)
    assert network.beating() == {"a", "b"}
    assert not network.changes


def test_one_lost_beat_makes_link_suspect_and_reenables_replies():
    network = calm()
    link = network.probers["a"].links[0]
    if link.beats == pace.BEATS:
        network.run(0.25)
    network.run(max(link.next_send - network.now - 0.01, 0))
    network.lost = lambda sender, to, path: (sender, path) == ("a", "overlay")
    network.run(0.06)
    network.lost = lambda *_: False
    network.run(0.2)
    node, first = network.changes[0]
    assert (node, first.new, first.reason) == ("b", SUSPECT, "the peer's probe is 20 ms overdue")
    assert not network.downs()
    assert not network.beating(9)
    assert network.beating() == {"a", "b"}


@pytest.mark.parametrize("seed", range(5))
def test_packet_loss_during_beats_marks_the_link_degraded(seed):
    network = calm(seed)
    network.lost = lambda sender, to, path: path == "overlay" and network.random.random() < 0.08
    network.run(60)
    assert {node for node, change in network.changes if change.new is DEGRADED} == {"a", "b"}
    assert not network.beating()


def test_stalled_agent_reads_queued_beats_before_calling_them_overdue():
    network = calm()
    network.stalled_until["b"] = network.now + 0.3
    network.run(2)
    assert not network.downs()
    assert all("overdue" not in change.reason for node, change in network.changes if node == "b")
