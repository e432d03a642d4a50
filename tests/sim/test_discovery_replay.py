"""Tests that replayed discovery packets reveal no addresses and change no state."""

from __future__ import annotations

from copy import deepcopy
from ipaddress import ip_address
from math import inf

import pytest

from sim.nat import KEY, VPS, Homes, Kind, OlderMesh
from vagus_agent.wireguard.mesh import Mesh
from vagus_protocol.discovery import Endpoint, Ping, pack, unpack
from vagus_protocol.probe import name_hash

STRANGER = Endpoint(ip_address("203.0.113.66"), 4000)
MONTH_S = 30 * 86400.0


def recording(sender_class=Mesh):
    """Return a fleet, and the pings and pongs that a1 has sent to the VPS."""
    homes = Homes(0, v=VPS, a=Kind())
    homes.nodes["a1"].mesh_class = sender_class
    homes.run(100)
    packets = list(homes.nodes["v1"].recorded)
    pings = [unpack(data, KEY, "v1", "backup") for data in packets]
    assert {(ping.pong, bool(ping.candidates)) for ping in pings} >= {(False, True), (False, False), (True, False)}
    return homes, packets


def knowledge(mesh):
    """Return a copy of everything that the mesh knows about a1, apart from the time of its last challenge."""
    peer = deepcopy(mesh._peers["a1"])
    peer.pings, peer.challenged_at = vars(peer.pings), -inf
    return peer, dict(mesh.moves)


def replay(mesh, packets, source, now):
    """Deliver the packets, check that they change nothing, and return the answers."""
    before = knowledge(mesh)
    for data in packets:
        mesh.receive(data, source, None, now)
    assert knowledge(mesh) == before
    assert {send.to for send in mesh.sends} <= {source}
    answers, mesh.sends = [unpack(send.data, KEY, "a1", "backup") for send in mesh.sends], []
    return answers


def restart(homes, names):
    for name in names:
        homes.nodes[name].agent.end()
        homes.nodes[name].start()


@pytest.mark.parametrize("sender_class", [Mesh, OlderMesh])
@pytest.mark.parametrize("restarted", [(), ("v1",), ("a1",), ("v1", "a1")])
@pytest.mark.parametrize(("running_s", "later_s"), [(0, 0), (30, 0), (30, MONTH_S)])
def test_discovery_packets_replayed_by_a_stranger_get_no_answer(sender_class, restarted, running_s, later_s):
    homes, packets = recording(sender_class)
    restart(homes, restarted)
    homes.run(running_s)
    assert replay(homes.nodes["v1"].mesh, packets, STRANGER, homes.now + later_s) == []


@pytest.mark.parametrize("restarted", [(), ("v1",), ("a1",), ("v1", "a1")])
def test_replay_from_peers_own_address_reveals_no_candidate_addresses(restarted):
    homes, packets = recording()
    restart(homes, restarted)
    homes.run(30)
    mesh = homes.nodes["v1"].mesh
    assert not any(answer.candidates for answer in replay(mesh, packets, mesh.endpoint("a1"), homes.now))


@pytest.mark.parametrize("sender_class", [Mesh, OlderMesh])
def test_replay_for_offline_peer_is_answered_only_after_restart_without_addresses(sender_class):
    homes, packets = recording(sender_class)
    homes.nodes["a1"].power_off()
    homes.run(100)
    assert replay(homes.nodes["v1"].mesh, packets, STRANGER, homes.now + MONTH_S) == []
    restart(homes, ["v1"])
    homes.run(100)
    answers = replay(homes.nodes["v1"].mesh, packets, STRANGER, homes.now + MONTH_S)
    assert {(answer.observed, answer.candidates) for answer in answers} == {(STRANGER, None), (None, None)}
    assert sum(not answer.pong for answer in answers) == 1, "one challenge a second"


def next_ping(homes, ahead=1):
    """Return a ping that a1 could send next."""
    nonce = homes.nodes["a1"].mesh._nonce + ahead
    return pack(Ping(name_hash("a1"), nonce, candidates=(STRANGER,)), KEY, "v1", "backup")


def test_an_intercepted_ping_cannot_be_delivered_later():
    homes, _ = recording()
    withheld = next_ping(homes)
    assert replay(homes.nodes["v1"].mesh, [withheld], STRANGER, homes.now + MONTH_S) == []
    homes.run(60)
    assert replay(homes.nodes["v1"].mesh, [withheld], STRANGER, homes.now) == []


def test_fresh_pings_from_new_address_are_answered_once_without_candidate_addresses():
    homes, _ = recording()
    mesh = homes.nodes["v1"].mesh
    for ahead in (2, 1, 2, 1):
        mesh.receive(next_ping(homes, ahead), STRANGER, None, homes.now)
    answers = [unpack(send.data, KEY, "a1", "backup") for send in mesh.sends]
    assert [answer.candidates for answer in answers if answer.pong] == [None, None]
