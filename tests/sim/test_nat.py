"""Tests in virtual time that the mesh gives every pair a working backup behind any kind of router."""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import combinations

import pytest

from sim.nat import CARRIER_GRADE, VPS, Homes, Kind, OlderMesh
from vagus_agent.wireguard import mesh

FIVE = {"v": VPS, "a": Kind(nodes=2), "b": Kind(delay=0.06), "c": CARRIER_GRADE}


def settled(seed=0, older=(), **kinds):
    """Return a fleet in which every pair has a backup. The sites in `older` run release 0.3."""
    homes = Homes(seed, **(kinds or FIVE))
    for site in older:
        for node in homes.sites[site].nodes:
            node.mesh_class = OlderMesh
    homes.run(15)
    assert not homes.dead_pairs()
    return homes


def not_at_their_best(homes):
    """Return the pairs that do not use the best transport that their routers allow.

    Behind a double NAT that tracks unsolicited packets, both a direct and a relayed connection are accepted.
    """
    found = {}
    for a, b in combinations(homes.nodes.values(), 2):
        kinds, relays = (a.site.kind, b.site.kind), {node.name for node in homes.relays}
        if a.site is b.site:
            best = {"lan"}
        elif all(kind.ipv6 for kind in kinds):
            best = {"ipv6"}
        elif a.endpoint or b.endpoint:
            best = {"direct"}
        elif any(kind.hard for kind in kinds):
            best = relays
        else:
            best = {"direct", *(relays if any(kind.tracks and kind.hops > 1 for kind in kinds) else ())}
        if not set(homes.transport(a.name, b.name).split("/")) <= best:
            found[a.name, b.name] = homes.transport(a.name, b.name)
    return found


def random_schedule(seed, older=()):
    rng = random.Random(seed)
    kinds = {"v": replace(VPS, ipv6=rng.random() < 0.5)}
    if rng.random() < 0.3:
        kinds["w"] = replace(VPS, delay=0.04)
    for name in "abc":
        traits = {trait: rng.random() < 0.3 for trait in ("hard", "tracks", "ipv6")}
        kinds[name] = Kind(rng.choice((1, 1, 2)), rng.choice((1, 1, 2)), delay=rng.uniform(0.005, 0.08), **traits)
    homes = settled(seed, older, **kinds)
    homes.stream(*rng.sample(sorted(homes.nodes), 2), every_s=0.5)
    for _ in range(rng.randint(1, 5)):
        node, site = rng.choice([*homes.nodes.values()]), homes.sites[rng.choice("abc")]
        match rng.randrange(6):
            case 0 | 1:
                site.reboot(rng.choice((0, 5, 60)), new_address=rng.random() < 0.5)
            case 2:
                node.power_off()
            case 3:
                node.agent.end()
            case 4:
                homes.blocked.add(tuple(rng.sample(sorted(kinds), 2)))
            case 5:
                homes.loss = rng.choice((0.05, 0.3))
        homes.run(rng.choice((0.5, 5, 70)) * rng.uniform(0.5, 1))
    homes.blocked, homes.loss = set(), 0.0
    for site in homes.sites.values():
        site.down_until = 0.0
    for node in homes.nodes.values():
        if not node.agent.running:
            node.start()
    homes.run(30)
    calm = homes.now
    assert not homes.dead_pairs(), "every pair has a backup 30 s after the last fault"
    homes.run(200)
    assert not homes.lost(calm), "looking for a better endpoint loses nothing"
    assert not not_at_their_best(homes)
    assert not homes.dead_pairs()


@pytest.mark.parametrize("seed", [*range(36), 41, 451, 465, 469])
def test_mesh_recovers_from_random_faults_behind_random_routers(seed):
    random_schedule(seed)


@pytest.mark.parametrize("older", ["v", "a", "abc", "vb"])
@pytest.mark.parametrize("seed", range(2))
def test_discovery_works_with_release_0_3(seed, older):
    random_schedule(seed, older)


def test_reference_fleet_connects_and_then_sends_few_discovery_pings():
    homes = settled(v=VPS, a=Kind(5), b=Kind(4, ipv6=True), c=replace(CARRIER_GRADE, nodes=4), d=Kind(4, tracks=True))
    assert not not_at_their_best(homes)
    homes.run(400)
    homes.pings = 0
    homes.run(300)
    # One ping and pong every 20 s make 30 packets per pair. The rest allows for discovery rounds and queries to the
    # VPS.
    assert homes.pings / 153 < 50


@pytest.mark.parametrize("new_address", [False, True])
@pytest.mark.parametrize("down_s", [0, 90])
@pytest.mark.parametrize(("site", "pair"), [("a", "a1 b1"), ("b", "b1 c1"), ("c", "b1 c1"), ("c", "c1 v1")])
def test_traffic_resumes_within_5_s_after_router_reboot(site, pair, down_s, new_address):
    homes = settled()
    homes.stream(*pair.split())
    homes.run(5)
    homes.sites[site].reboot(down_s, new_address=new_address)
    homes.run(down_s + 60)
    assert not homes.lost(homes.sites[site].down_until + 5)
    assert not not_at_their_best(homes)


@pytest.mark.parametrize("wires", [{("a", "b")}, {("b", "a")}, {("a", "b"), ("b", "a")}])
def test_pair_relays_while_direct_endpoint_is_silent_and_returns_without_loss(wires):
    homes = settled()
    homes.stream("a1", "b1", every_s=0.02)
    homes.run(2)
    homes.blocked, cut = wires, homes.now
    homes.run(30)
    assert homes.transport("a1", "b1") == "v1"
    assert homes.nodes["a1"].mesh.transport("b1") == ("relayed", "v1")
    homes.blocked = set()
    homes.run(45)
    assert homes.transport("a1", "b1") == "direct"
    assert not homes.lost(cut + 5)


def test_long_relayed_pair_goes_direct_in_next_discovery_round():
    homes = Homes(0, v=VPS, a=Kind(), b=Kind())
    homes.blocked = {("a", "b"), ("b", "a")}
    for step in range(132):
        homes.run(9)
        # This traffic stands in for the link's probes, which make discovery pings unnecessary.
        homes.dead_pairs()
        if step == 100:
            assert homes.transport("a1", "b1") == "v1"
            homes.blocked = set()
    assert homes.transport("a1", "b1") == "direct"


def test_mesh_leaves_endpoint_that_passes_pings_but_drops_wireguard():
    homes = settled()
    homes.stream("a1", "b1")
    homes.filtered, cut = {("a", "b"), ("b", "a")}, homes.now
    homes.run(200)
    assert not homes.lost(cut + 35)
    homes.filtered, died = set(), homes.now
    homes.nodes["v1"].power_off()
    homes.run(30)
    assert not homes.lost(died + 15), "it is tried again when nothing else works"


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("peer", "transport"), [("b1", "direct"), ("c1", "v1"), ("v1", "direct")])
def test_pair_avoids_ipv6_that_drops_large_packets_unless_ipv4_fails(peer, transport, seed):
    homes = settled(
        seed, v=replace(VPS, ipv6=True), a=Kind(ipv6=True), b=Kind(ipv6=True), c=replace(CARRIER_GRADE, ipv6=True)
    )
    homes.stream("a1", peer)
    homes.run(60)
    assert homes.transport("a1", peer) == "ipv6"
    assert not homes.nodes["a1"].mesh.lost_full_size(peer, 3, homes.now)
    assert homes.nodes["a1"].mesh.lost_full_size(peer, 4, homes.now)
    homes.run(5)
    assert "ipv6" not in homes.transport("a1", peer)
    homes.run(400)
    assert homes.transport("a1", peer) == transport
    assert not homes.lost(0)
    homes.has_ipv4, failed = False, homes.now
    homes.run(60)
    assert homes.transport("a1", peer) == ("ipv6" if peer == "v1" else "v1")
    assert not homes.lost(failed + 15)


def test_direct_pairs_reconnect_after_reboots_while_vps_is_down():
    homes = settled()
    homes.nodes["v1"].power_off()
    homes.nodes["a1"].power_off()
    homes.sites["b"].reboot(60)
    homes.run(300)
    homes.nodes["a1"].start()
    homes.run(30)
    assert homes.dead_pairs() == {("a1", "c1"), ("a2", "c1"), ("b1", "c1")}


@pytest.mark.parametrize(("near", "far"), ["vw", "wv"])
def test_nearer_relay_is_preferred_and_farther_relay_takes_over_on_failure(near, far):
    homes = settled(a=Kind(), c=CARRIER_GRADE, **{near: VPS, far: replace(VPS, delay=0.06)})
    homes.stream("a1", "c1")
    homes.run(400)
    assert homes.transport("a1", "c1") == f"{near}1"
    homes.nodes[f"{near}1"].power_off()
    died = homes.now
    homes.run(400)
    assert homes.transport("a1", "c1") == f"{far}1"
    homes.nodes[f"{near}1"].start()
    homes.run(40)
    assert homes.transport("a1", "c1") == f"{near}1"
    assert not homes.lost(died + 5)


@pytest.mark.parametrize(("cut", "other"), ["vw", "wv"])
def test_blocked_relay_is_reached_through_other_relay_without_loops(cut, other):
    homes = settled(v=VPS, w=VPS, a=Kind(), c=CARRIER_GRADE)
    for peer in ("v1", "w1", "a1"):
        homes.stream("c1", peer, every_s=0.5)
    homes.blocked, began = {("c", cut)}, homes.now
    homes.run(40)
    assert homes.transport("c1", f"{cut}1") == f"{other}1"
    assert not homes.lost(began + 5)
    homes.blocked.add(("c", other))
    homes.run(100)
    homes.blocked.remove(("c", cut))
    homes.run(30)
    assert not homes.dead_pairs()


def test_home_with_forwarded_port_connects_the_fleet_without_a_vps():
    homes = settled(a=Kind(nodes=2, forwards=True), b=Kind(), c=CARRIER_GRADE)
    assert [homes.transport(*pair.split()) for pair in ("a1 a2", "a2 b1", "b1 c1")] == ["lan", "direct", "a1"]


@pytest.mark.parametrize("stopped", ["a1", "c1", "v1"])
def test_agent_restart_loses_no_backup_traffic(stopped):
    homes = settled()
    for peer in ("a2", "b1", "c1", "v1"):
        homes.stream("a1", peer)
    homes.nodes[stopped].agent.end()
    homes.run(100)
    homes.nodes[stopped].start()
    homes.run(30)
    assert not homes.lost(0)
    assert not not_at_their_best(homes)


def test_agents_that_cannot_send_discovery_pings_use_the_relay():
    homes = Homes(0, **FIVE)
    for node in homes.nodes.values():
        node.can_ping = False
    homes.run(60)
    homes.dead_pairs()
    assert not homes.dead_pairs()


@pytest.mark.parametrize(("ttls", "transport"), [(mesh._TTLS, "direct"), ((64,), "v1")])
def test_short_ttl_pings_get_through_routers_that_track_unsolicited_packets(ttls, transport, monkeypatch):
    monkeypatch.setattr(mesh, "_TTLS", ttls)
    homes = Homes(0, v=VPS, a=Kind(tracks=True), b=Kind(tracks=True))
    homes.blocked = {("a", "b"), ("b", "a")}
    homes.run(20)
    homes.blocked = set()
    homes.run(100)
    assert homes.transport("a1", "b1") == transport
