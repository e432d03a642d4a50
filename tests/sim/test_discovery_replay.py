"""Tests replays of the pings and pongs with which nodes discover each other's addresses for the backup network.

A replayed packet must not reveal a node's addresses or change its state.
"""

from __future__ import annotations

from copy import deepcopy
from ipaddress import ip_address
from math import inf

import pytest

from sim.nat import KEY, VPS, NatFleet, SiteSpec
from vagus_protocol.discovery import Endpoint, Ping, pack, unpack
from vagus_protocol.probe import name_hash

STRANGER = Endpoint(ip_address("203.0.113.66"), 4000)
MONTH_S = 30 * 86400.0


def record_packets():
    """Return a fleet, and the pings and pongs that a1 has sent to the VPS."""
    fleet = NatFleet(0, v=VPS, a=SiteSpec())
    fleet.run(100)
    packets = list(fleet.nodes["v1"].recorded)
    pings = [unpack(data, KEY, "v1", "backup") for data in packets]
    assert {(ping.pong, bool(ping.candidates)) for ping in pings} >= {(False, True), (False, False), (True, False)}
    return fleet, packets


def peer_state(mesh):
    """Return a copy of what `mesh` knows about the node a1, for comparison before and after a replay.

    The time at which a1 was last asked to prove its address is left out, because a replay may change it.
    """
    peer = deepcopy(mesh._peers["a1"])
    peer.pings, peer.challenged_at = vars(peer.pings), -inf
    return peer, dict(mesh.moves)


def replay(mesh, packets, source, now):
    """Deliver the packets, check that they change nothing, and return the answers."""
    before = peer_state(mesh)
    for data in packets:
        mesh.receive(data, source, None, now)
    assert peer_state(mesh) == before
    assert {send.to for send in mesh.sends} <= {source}
    answers, mesh.sends = [unpack(send.data, KEY, "a1", "backup") for send in mesh.sends], []
    return answers


def restart(fleet, names):
    for name in names:
        fleet.nodes[name].agent.stop()
        fleet.nodes[name].start()


@pytest.mark.parametrize("restarted", [(), ("v1",), ("a1",), ("v1", "a1")])
@pytest.mark.parametrize(("running_s", "later_s"), [(0, 0), (30, 0), (30, MONTH_S)])
def test_discovery_packets_replayed_by_a_stranger_get_no_answer(restarted, running_s, later_s):
    fleet, packets = record_packets()
    restart(fleet, restarted)
    fleet.run(running_s)
    assert replay(fleet.nodes["v1"].mesh, packets, STRANGER, fleet.now + later_s) == []


@pytest.mark.parametrize("restarted", [(), ("v1",), ("a1",), ("v1", "a1")])
def test_packets_replayed_from_the_peers_own_address_reveal_no_addresses(restarted):
    fleet, packets = record_packets()
    restart(fleet, restarted)
    fleet.run(30)
    mesh = fleet.nodes["v1"].mesh
    assert not any(answer.candidates for answer in replay(mesh, packets, mesh.endpoint("a1"), fleet.now))


def test_replayed_pings_of_an_offline_peer_reveal_no_addresses_even_after_a_restart():
    fleet, packets = record_packets()
    fleet.nodes["a1"].power_off()
    fleet.run(100)
    assert replay(fleet.nodes["v1"].mesh, packets, STRANGER, fleet.now + MONTH_S) == []
    restart(fleet, ["v1"])
    fleet.run(100)
    answers = replay(fleet.nodes["v1"].mesh, packets, STRANGER, fleet.now + MONTH_S)
    assert {(answer.observed, answer.candidates) for answer in answers} == {(STRANGER, None), (None, None)}
    assert sum(not answer.pong for answer in answers) == 1, "one challenge a second"


def next_ping(fleet, ahead=1):
    """Return a ping that a1 could send next."""
    nonce = fleet.nodes["a1"].mesh._nonce + ahead
    return pack(Ping(name_hash("a1"), nonce, candidates=(STRANGER,)), KEY, "v1", "backup")


def test_intercepted_ping_gets_no_answer_when_a_stranger_sends_it_later():
    fleet, _ = record_packets()
    withheld = next_ping(fleet)
    assert replay(fleet.nodes["v1"].mesh, [withheld], STRANGER, fleet.now + MONTH_S) == []
    fleet.run(60)
    assert replay(fleet.nodes["v1"].mesh, [withheld], STRANGER, fleet.now) == []


def test_ping_from_a_new_address_is_answered_only_once():
    fleet, _ = record_packets()
    mesh = fleet.nodes["v1"].mesh
    for ahead in (2, 1, 2, 1):
        mesh.receive(next_ping(fleet, ahead), STRANGER, None, fleet.now)
    answers = [unpack(send.data, KEY, "a1", "backup") for send in mesh.sends]
    assert [answer.candidates for answer in answers if answer.pong] == [None, None]
