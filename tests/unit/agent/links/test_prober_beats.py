"""Tests one-way probes ("beats"). They get no reply; instead the peer notices when one does not arrive on time.

They must save packets without delaying detection or causing false alarms.
"""

import random
import statistics

import pytest

from unit.agent.links.network_harness import DEGRADED, SUSPECT, ProbeNetwork
from vagus_agent.links import pace, prober
from vagus_protocol.probe import Kind


class RecordingNetwork(ProbeNetwork):
    def transmit(self, sender, sends):
        self.kinds += [(sender, send.data[4]) for send in sends if send.path == "overlay"]
        super().transmit(sender, sends)

    def __post_init__(self):
        super().__post_init__()
        self.kinds = []

    def beat_senders(self, seconds=3.0):
        self.kinds = []
        self.run(seconds)
        return {sender for sender, kind in self.kinds if kind == Kind.BEAT}


def settled_network(seed=0, rtt_s=0.002):
    network = RecordingNetwork(("a", "b"), seed, delay=lambda *_: rtt_s / 2)
    set_watchers(network, "a", "b")
    network.run(15 + random.Random(seed).uniform(0, 2))
    network.changes.clear()
    return network


def set_watchers(network, *watchers):
    for node, peer in ("ab", "ba"):
        network.probers[node].set_pace({peer} if node in watchers else set(), {peer: "overlay"}, network.now)
        network.due[node] = network.now


def detection_time(seed, rtt_s, senders):
    """Drop the overlay packets of `senders`, and return the seconds until both ends report the link down."""
    network = settled_network(seed, rtt_s)
    cut_at = network.now
    network.lost = lambda sender, to, path: path == "overlay" and sender in senders
    network.run(2)
    assert {node for node, _ in network.down_changes()} == {"a", "b"}
    return max(change.at for _, change in network.down_changes()) - cut_at


@pytest.mark.parametrize("rtt_s", [0.002, 0.04, 0.16, 0.28])
@pytest.mark.parametrize(("senders", "tolerance_s"), [("ab", 0.01), ("a", 0.135), ("b", 0.135)])
def test_one_way_probes_delay_failure_detection_by_at_most_half_a_probe_interval(
    monkeypatch, rtt_s, senders, tolerance_s
):
    assert settled_network(0, rtt_s).beat_senders() == {"a", "b"}
    beats = [detection_time(seed, rtt_s, senders) for seed in range(20)]
    monkeypatch.setattr(pace, "can_use_beats", lambda *_: False)
    echoes = [detection_time(seed, rtt_s, senders) for seed in range(20)]
    assert statistics.mean(beats) <= statistics.mean(echoes) + tolerance_s
    assert max(beats) <= max(echoes) + tolerance_s


def test_agent_of_an_older_release_gets_only_ordinary_probes(monkeypatch):
    monkeypatch.setattr(prober, "make_boot", lambda boot: boot)
    network = settled_network()
    assert not network.beat_senders()
    assert all(
        link.promised_at == float("inf") for node_prober in network.probers.values() for link in node_prober.links
    )


def test_one_way_probes_are_not_used_when_only_one_end_probes_at_full_rate():
    network = settled_network()
    set_watchers(network, "a")
    network.run(1)
    assert not network.beat_senders(30)


@pytest.mark.parametrize("seed", range(5))
def test_changing_the_probe_rate_causes_no_false_alarm(seed):
    network, rng = settled_network(seed, 0.04), random.Random(seed)
    for _ in range(30):
        set_watchers(network, *rng.choice(["ab", "ab", "a", "b", ""]))
        network.run(rng.uniform(0, 3))
    set_watchers(network, "a", "b")
    network.run(3)
    assert network.beat_senders() == {"a", "b"}
    assert not network.changes


def test_both_ends_return_to_ordinary_probes_after_a_one_way_probe_is_lost():
    network = settled_network()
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
    assert not network.down_changes()
    assert not network.beat_senders(9)
    assert network.beat_senders() == {"a", "b"}


@pytest.mark.parametrize("seed", range(5))
def test_loss_of_one_way_probes_marks_the_link_degraded(seed):
    network = settled_network(seed)
    network.lost = lambda sender, to, path: path == "overlay" and network.random.random() < 0.08
    network.run(60)
    assert {node for node, change in network.changes if change.new is DEGRADED} == {"a", "b"}
    assert not network.beat_senders()


def test_agent_does_not_blame_the_peer_for_probes_that_it_read_late_itself():
    network = settled_network()
    network.stalled_until["b"] = network.now + 0.3
    network.run(2)
    assert not network.down_changes()
    assert all("overdue" not in change.reason for node, change in network.changes if node == "b")
