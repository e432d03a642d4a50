"""Tests that fast flows skip most rules, and are still protected and checked."""

from __future__ import annotations

import re
import time

from contract.agent.failover.copies.pair import ALWAYS_PORT, PORT, both_versions, gets_through, open_flow, received
from vagus_lab.polling import until


def flood(sender, count=2000):
    for _ in range(count):
        sender.send(b"bulk")


@both_versions
def test_only_a_sample_of_a_fast_flow_reaches_the_rules_of_its_peer(nodes, version):
    a, b = nodes
    sender, _ = open_flow(a, b, version=version)
    family = "ip" if version == 4 else "ip6"
    chains = {a: f"{family} vagus-copies to/b", b: f"{family} vagus-copies from/a"}
    for node, chain in chains.items():
        node.netns.run("nft", f"insert rule {chain} counter")
    started = time.monotonic()
    flood(sender)
    allowed = 11 + 250 * (time.monotonic() - started)
    for node, chain in chains.items():
        assert 0 < int(re.search(r"counter packets (\d+)", node.netns.run("nft", f"list chain {chain}"))[1]) <= allowed


@both_versions
def test_fast_flow_on_an_always_copied_port_loses_and_repeats_nothing(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT, version)
    flood(sender, 100)
    assert len(received(receiver)) == 100
    b.lose_incoming()
    flood(sender, 100)
    assert len(received(receiver)) == 100


def test_fast_flow_that_the_primary_refuses_does_not_get_through_as_copies(nodes):
    a, b = nodes
    b.refuse(f"udp dport {ALWAYS_PORT}")
    sender, receiver = a.udp(ALWAYS_PORT), b.udp(ALWAYS_PORT)
    flood(sender)
    assert a.counts().sent == 2000
    assert received(receiver) == []


def test_single_datagram_beside_a_fast_flow_admits_its_own_flow(nodes):
    a, b = nodes
    fast, _ = open_flow(a, b)
    slow, receiver = a.udp(PORT + 1), b.udp(PORT + 1)
    flood(fast)
    slow.send(b"slow")
    assert receiver.recv(100) == b"slow"
    b.lose_incoming()
    a.copy(probe_lost=True)
    until(lambda: gets_through(slow, receiver))
