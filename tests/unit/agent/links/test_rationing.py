"""Tests how nodes that have spent their whole budget judge a path on which several peers fall silent."""

from __future__ import annotations

from itertools import permutations

import pytest

from unit.agent.links.network_harness import DOWN, ProbeNetwork, config
from vagus_agent.links.budget import Priority

NODES = tuple("abcdefghij")


def cut_without_tokens(peers: tuple[str, ...]) -> ProbeNetwork:
    """Cut the overlay between node "a" and `peers`, and run for a second."""
    network = ProbeNetwork(NODES, delay=lambda *_: 0.02)
    for name, prober in network.probers.items():
        others = [node for node in NODES if node != name]
        prober.set_pace((), dict.fromkeys(others, "overlay"), network.now, others, protected=others)
    network.run(15)
    for prober in network.probers.values():
        while prober.budget.allows(Priority.URGENT, network.now):
            prober.budget.spend(network.now)
    pairs = [{"a", peer} for peer in peers]
    network.lost = lambda sender, to, path: path == "overlay" and {sender, to} in pairs
    for _ in range(2):
        for peer in peers:
            network.doubt("a", peer, "overlay")
        network.run(0.5)
    return network


def failures(network: ProbeNetwork) -> dict[str, str]:
    return {change.link.peer: change.reason for node, change in network.down_changes() if node == "a"}


def test_outage_is_confirmed_within_a_second_and_spares_the_peers_that_answer() -> None:
    network = cut_without_tokens(NODES[1:8])
    assert failures(network).keys() == set(NODES[1:8])
    network.run(5)
    assert failures(network).keys() == set(NODES[1:8])
    assert not network.down_changes("backup")


def test_minority_of_silent_peers_gets_whole_bursts() -> None:
    network = cut_without_tokens(NODES[1:5])
    network.run(10)
    assert [reason.startswith("5 of 5 ") for reason in failures(network).values()] == [True] * 4


def probe_idle_peers(network: ProbeNetwork, name: str, nodes: tuple[str, ...]) -> None:
    peers = tuple(node for node in nodes if node != name)
    network.probers[name].reconfigure(config(name, peers), network.now, 0.5)
    network.probers[name].set_pace((), dict.fromkeys(peers, "overlay"), network.now)


@pytest.mark.slow
def test_peers_that_never_answered_do_not_delay_the_failure_of_idle_pairs():
    running, switched_off = ("a", "b", "c"), tuple(f"kiosk-{number}" for number in range(78))
    network = ProbeNetwork(running, lost=lambda _sender, to, _path: to in switched_off)
    network.run(3)
    for name in running:
        probe_idle_peers(network, name, running + switched_off)
    network.run(30)
    network.lost = lambda _sender, to, path: to in switched_off or path == "overlay"
    network.doubt("a", "b", "overlay")
    network.run(2)
    assert {network.state(node, peer, "overlay") for node, peer in permutations(running, 2)} == {DOWN}
    network.run(300)
    assert {network.state("a", peer, path) for peer in switched_off for path in ("overlay", "backup")} == {DOWN}


@pytest.mark.slow
def test_peers_that_die_together_do_not_delay_the_failure_of_a_pair_with_traffic():
    running, dying = ("a", "b"), tuple(f"kiosk-{number}" for number in range(79))
    network = ProbeNetwork(running + dying)
    for name in running + dying:
        probe_idle_peers(network, name, running + dying if name in running else running)
    network.run(120)
    network.lost = lambda sender, to, _path: sender in dying or to in dying
    network.run(10)
    assert network.probers["a"].budget.is_tight(network.now)
    network.lost = lambda sender, to, path: sender in dying or to in dying or path == "overlay"
    for node, peer in permutations(running):
        network.doubt(node, peer, "overlay")
    network.run(1)
    assert {network.state(node, peer, "overlay") for node, peer in permutations(running)} == {DOWN}
