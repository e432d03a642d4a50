"""Tests how nodes find each other's WireGuard endpoints.

Covers the pings that they exchange, and the stand-in addresses that a node uses for peers behind a relay. Both formats
must stay compatible between releases.
"""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_agent.base.kernel.entries import PeerState
from vagus_agent.failover.wireguard import endpoints
from vagus_agent.failover.wireguard.mesh import Mesh, MeshHost, MeshMember
from vagus_agent.links.budget import ProbeBudget
from vagus_protocol import discovery
from vagus_protocol.discovery import MAGIC, MAX_CANDIDATES, MAX_PACKET, Endpoint, Ping, pack, read_counter, unpack
from vagus_protocol.probe import name_hash

KEY = bytes(range(32))
TO = (KEY, "tokyo", "backup")
ENDPOINTS = st.builds(Endpoint, st.ip_addresses(), st.integers(0, 65535))
NUMBERS = st.integers(0, 2**64 - 1)
CANDIDATES = st.none() | st.lists(ENDPOINTS, max_size=MAX_CANDIDATES).map(tuple)
PINGS = st.builds(Ping, NUMBERS, NUMBERS, st.booleans(), st.booleans(), st.none() | ENDPOINTS, CANDIDATES)


@given(PINGS, st.integers(0, MAX_PACKET))
def test_ping_is_accepted_only_if_it_is_unmodified_and_addressed_to_the_receiver(ping, position):
    data = pack(ping, *TO)
    assert len(data) <= MAX_PACKET
    assert unpack(data, *TO) == ping
    for other in ((bytes(32), "tokyo", "backup"), (KEY, "oslo", "backup"), (KEY, "tokyo", "lte")):
        assert unpack(data, *other) is None
    changed = bytearray(data)
    changed[position % len(data)] ^= 1
    assert unpack(bytes(changed), *TO) is None


@given(st.binary(min_size=1, max_size=6))
def test_malformed_ping_with_a_valid_signature_is_dropped(rest):
    body = MAGIC + b"\x0c" + bytes(16) + rest
    assert unpack(body + discovery._tag(body, *TO), *TO) is None


@given(PINGS, NUMBERS)
def test_ping_counter_leaves_the_rest_of_the_ping_unchanged(ping, counter):
    data = pack(ping, *TO, counter)
    assert len(data) <= MAX_PACKET
    assert unpack(data, *TO) == ping
    assert read_counter(data) == (counter if ping.candidates is None else None)
    assert read_counter(pack(ping, *TO)) is None


def test_ping_encoding_and_stand_in_addresses_for_relayed_peers_stay_the_same_across_releases():
    ping = Ping(1, 2, pong=True, observed=Endpoint(ip_address("192.0.2.1"), 51820), candidates=())
    assert pack(ping, *TO).hex() == "766764310d0000000000000001000000000000000204c0000201ca6c346ebbe9ce7ab691d7b342a1"
    assert pack(Ping(1, 2, pong=True), *TO, 3)[4:-12].hex() == f"11{1:016x}{2:016x}10{3:032x}0000"
    assert str(endpoints.aliases(ip_address("10.88.0.1")).alias_for(ip_address("10.88.3.5"))) == "248.1.3.5"


@pytest.mark.parametrize(
    ("peer", "handshake", "answers", "times"),
    [
        ("vps", lambda now: 0, True, [2, 4, 8, 16, 32, 64, 128]),
        ("vps", lambda now: 1 + now // 120, True, []),
        ("vps", lambda now: 1 + (now > 180), True, [180]),
        ("vps", lambda now: 0, False, []),
        ("oslo", lambda now: 0, True, []),
    ],
)
def test_only_one_end_resets_a_tunnel_whose_wireguard_handshake_is_stuck(peer, handshake, answers, times):
    endpoint, mesh, resets = (
        Endpoint(ip_address("192.0.2.1"), 51820),
        Mesh("tokyo", "backup", KEY, 0, {}, ProbeBudget()),
        [],
    )
    mesh.configure(MeshHost(51820), [MeshMember(peer, None, 51820, (endpoint,))], 0.0)
    for now in range(250):
        mesh.observe({peer: PeerState(endpoint=endpoint, handshake=handshake(now))}, (), now)
        mesh.poll(now)
        while answers and mesh.sends:
            nonce = unpack(mesh.sends.pop().data, KEY, peer, "backup").nonce
            mesh.receive(pack(Ping(name_hash(peer), nonce, pong=True), *TO), endpoint, None, now)
        resets += [now] * len(mesh.resets)
        mesh.resets.clear()
    assert resets == times


def test_new_endpoint_of_a_peer_is_used_only_after_it_has_replied_twice():
    endpoint, other_endpoint = (Endpoint(ip_address(f"192.0.2.{last}"), 51820) for last in (1, 2))
    mesh = Mesh("tokyo", "backup", KEY, 0, {}, ProbeBudget())
    mesh.configure(MeshHost(51820), [MeshMember("oslo", None, 51820, (endpoint,))], 0.0)
    mesh.poll(0.0)

    def pong():
        return pack(Ping(name_hash("oslo"), unpack(mesh.sends[-1].data, KEY, "oslo", "backup").nonce, pong=True), *TO)

    first = pong()
    for _ in range(2):
        mesh.receive(first, endpoint, None, 0.1)
    mesh.receive(pong(), other_endpoint, None, 0.2)
    assert not mesh.moves
    mesh.receive(pong(), endpoint, None, 0.2)
    assert mesh.moves == {"oslo": endpoint}
