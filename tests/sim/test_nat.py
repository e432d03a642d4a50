"""Tests in virtual time that every pair of nodes finds a working backup connection behind any kind of router."""

from __future__ import annotations

import random
from dataclasses import replace
from ipaddress import ip_interface
from itertools import combinations

import pytest

from sim.nat import CARRIER_GRADE, VPS, NatFleet, SiteSpec
from vagus_agent.failover.wireguard import mesh

FIVE = {"v": VPS, "a": SiteSpec(nodes=2), "b": SiteSpec(delay=0.06), "c": CARRIER_GRADE}


def settled_fleet(seed=0, **kinds):
    """Return a fleet in which every pair has a backup."""
    fleet = NatFleet(seed, **(kinds or FIVE))
    fleet.run(15)
    assert not fleet.dead_pairs()
    return fleet


def suboptimal_pairs(fleet):
    """Return the pairs that do not use the best kind of connection that their routers allow.

    Behind two NATs in a row that both track unsolicited packets, a direct connection is not always found. There, a
    relayed connection is accepted too.
    """
    pairs = {}
    for a, b in combinations(fleet.nodes.values(), 2):
        kinds, relays = (a.site.kind, b.site.kind), {node.name for node in fleet.relays}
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
        if not set(fleet.transport(a.name, b.name).split("/")) <= best:
            pairs[a.name, b.name] = fleet.transport(a.name, b.name)
    return pairs


def run_random_schedule(seed):
    rng = random.Random(seed)
    kinds = {"v": replace(VPS, ipv6=rng.random() < 0.5)}
    if rng.random() < 0.3:
        kinds["w"] = replace(VPS, delay=0.04)
    for name in "abc":
        traits = {trait: rng.random() < 0.3 for trait in ("hard", "tracks", "ipv6")}
        kinds[name] = SiteSpec(rng.choice((1, 1, 2)), rng.choice((1, 1, 2)), delay=rng.uniform(0.005, 0.08), **traits)
    fleet = settled_fleet(seed, **kinds)
    fleet.stream(*rng.sample(sorted(fleet.nodes), 2), every_s=0.5)
    for _ in range(rng.randint(1, 5)):
        node, site = rng.choice([*fleet.nodes.values()]), fleet.sites[rng.choice("abc")]
        match rng.randrange(6):
            case 0 | 1:
                site.reboot(rng.choice((0, 5, 60)), new_address=rng.random() < 0.5)
            case 2:
                node.power_off()
            case 3:
                node.agent.stop()
            case 4:
                fleet.blocked.add(tuple(rng.sample(sorted(kinds), 2)))
            case 5:
                fleet.loss = rng.choice((0.05, 0.3))
        fleet.run(rng.choice((0.5, 5, 70)) * rng.uniform(0.5, 1))
    fleet.blocked, fleet.loss = set(), 0.0
    for site in fleet.sites.values():
        site.down_until = 0.0
    for node in fleet.nodes.values():
        if not node.agent.running:
            node.start()
    fleet.run(30)
    recovered_at = fleet.now
    assert not fleet.dead_pairs(), "every pair should have a backup 30 s after the last fault"
    fleet.run(200)
    assert not fleet.lost(recovered_at), "searching for a better endpoint should lose no packets"
    assert not suboptimal_pairs(fleet)
    assert not fleet.dead_pairs()


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [*range(36), 41, 451, 465, 469])
def test_backup_network_recovers_from_random_faults_behind_random_routers(seed):
    run_random_schedule(seed)


def test_fleet_of_18_nodes_connects_and_then_sends_few_discovery_pings():
    fleet = settled_fleet(
        v=VPS, a=SiteSpec(5), b=SiteSpec(4, ipv6=True), c=replace(CARRIER_GRADE, nodes=4), d=SiteSpec(4, tracks=True)
    )
    assert not suboptimal_pairs(fleet)
    fleet.run(400)
    fleet.pings = 0
    fleet.run(300)
    # The 18 nodes form 153 pairs. One ping and one pong every 20 s make 30 packets per pair in 300 s. The limit of 50
    # leaves 20 packets per pair for attempts to connect directly and for queries to the VPS.
    assert fleet.pings / 153 < 50


def test_probes_keep_an_idle_relayed_pair_open_with_few_pings():
    fleet = settled_fleet(v=VPS, a=SiteSpec(), c=CARRIER_GRADE)
    fleet.run(600)
    for node in fleet.nodes.values():
        node.recorded.clear()
    fleet.run(1200)
    # Pings every 20 s from each end would make 120 packets for the relayed peer, beside 60 or more for the VPS.
    assert len(fleet.nodes["a1"].recorded) < 130
    for pause_s in (7, 33, 51, 97):
        fleet.run(pause_s)
        assert not fleet.dead_pairs()


@pytest.mark.parametrize("new_address", [False, True])
@pytest.mark.parametrize("down_s", [0, 90])
@pytest.mark.parametrize(("site", "pair"), [("a", "a1 b1"), ("b", "b1 c1"), ("c", "b1 c1"), ("c", "c1 v1")])
def test_traffic_resumes_within_5_s_after_router_reboot(site, pair, down_s, new_address):
    fleet = settled_fleet()
    fleet.stream(*pair.split())
    fleet.run(5)
    fleet.sites[site].reboot(down_s, new_address=new_address)
    fleet.run(down_s + 60)
    assert not fleet.lost(fleet.sites[site].down_until + 5)
    assert not suboptimal_pairs(fleet)


@pytest.mark.parametrize("wires", [{("a", "b")}, {("b", "a")}, {("a", "b"), ("b", "a")}])
def test_pair_uses_the_relay_only_while_its_direct_route_is_down(wires):
    fleet = settled_fleet()
    fleet.stream("a1", "b1", every_s=0.02)
    fleet.run(2)
    fleet.blocked, cut = wires, fleet.now
    fleet.run(30)
    assert fleet.transport("a1", "b1") == "v1"
    assert fleet.nodes["a1"].mesh.transport("b1") == ("relayed", "v1")
    fleet.blocked = set()
    fleet.run(45)
    assert fleet.transport("a1", "b1") == "direct"
    assert not fleet.lost(cut + 5)


def test_pair_relayed_for_a_long_time_still_finds_a_direct_route():
    fleet = NatFleet(0, v=VPS, a=SiteSpec(), b=SiteSpec())
    fleet.blocked = {("a", "b"), ("b", "a")}
    for step in range(132):
        fleet.run(9)
        # `dead_pairs` is called for its side effect: it sends a packet between all pairs, as real agents' probes would.
        # Nodes that see such traffic send fewer discovery pings.
        fleet.dead_pairs()
        if step == 100:
            assert fleet.transport("a1", "b1") == "v1"
            fleet.blocked = set()
    assert fleet.transport("a1", "b1") == "direct"


def test_pair_stops_using_a_route_that_carries_discovery_pings_but_no_wireguard_packets():
    fleet = settled_fleet()
    fleet.stream("a1", "b1")
    fleet.filtered, cut = {("a", "b"), ("b", "a")}, fleet.now
    fleet.run(200)
    assert not fleet.lost(cut + 35)
    fleet.filtered, died = set(), fleet.now
    fleet.nodes["v1"].power_off()
    fleet.run(30)
    assert not fleet.lost(died + 15), "the endpoint should be retried when no other works"


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("peer", "transport"), [("b1", "direct"), ("c1", "v1"), ("v1", "direct")])
def test_pair_avoids_ipv6_that_drops_large_packets_unless_ipv4_fails(peer, transport, seed):
    fleet = settled_fleet(
        seed,
        v=replace(VPS, ipv6=True),
        a=SiteSpec(ipv6=True),
        b=SiteSpec(ipv6=True),
        c=replace(CARRIER_GRADE, ipv6=True),
    )
    fleet.stream("a1", peer)
    fleet.run(60)
    assert fleet.transport("a1", peer) == "ipv6"
    assert not fleet.nodes["a1"].mesh.on_full_size_loss(peer, 3, fleet.now)
    assert fleet.nodes["a1"].mesh.on_full_size_loss(peer, 4, fleet.now)
    fleet.run(5)
    assert "ipv6" not in fleet.transport("a1", peer)
    fleet.run(400)
    assert fleet.transport("a1", peer) == transport
    assert not fleet.lost(0)
    fleet.has_ipv4, failed = False, fleet.now
    fleet.run(60)
    assert fleet.transport("a1", peer) == ("ipv6" if peer == "v1" else "v1")
    assert not fleet.lost(failed + 15)


def test_direct_pairs_reconnect_after_reboots_while_vps_is_down():
    fleet = settled_fleet()
    fleet.nodes["v1"].power_off()
    fleet.nodes["a1"].power_off()
    fleet.sites["b"].reboot(60)
    fleet.run(300)
    fleet.nodes["a1"].start()
    fleet.run(30)
    assert fleet.dead_pairs() == {("a1", "c1"), ("a2", "c1"), ("b1", "c1")}


@pytest.mark.parametrize(("near", "far"), ["vw", "wv"])
def test_pair_uses_the_nearest_relay_that_works(near, far):
    fleet = settled_fleet(a=SiteSpec(), c=CARRIER_GRADE, **{near: VPS, far: replace(VPS, delay=0.06)})
    fleet.stream("a1", "c1")
    fleet.run(400)
    assert fleet.transport("a1", "c1") == f"{near}1"
    fleet.nodes[f"{near}1"].power_off()
    died = fleet.now
    fleet.run(400)
    assert fleet.transport("a1", "c1") == f"{far}1"
    fleet.nodes[f"{near}1"].start()
    fleet.run(40)
    assert fleet.transport("a1", "c1") == f"{near}1"
    assert not fleet.lost(died + 5)


@pytest.mark.parametrize(("cut", "other"), ["vw", "wv"])
def test_traffic_to_an_unreachable_vps_is_relayed_by_the_other_vps(cut, other):
    fleet = settled_fleet(v=VPS, w=VPS, a=SiteSpec(), c=CARRIER_GRADE)
    for peer in ("v1", "w1", "a1"):
        fleet.stream("c1", peer, every_s=0.5)
    fleet.blocked, blocked_at = {("c", cut)}, fleet.now
    fleet.run(40)
    assert fleet.transport("c1", f"{cut}1") == f"{other}1"
    assert not fleet.lost(blocked_at + 5)
    fleet.blocked.add(("c", other))
    fleet.run(100)
    fleet.blocked.remove(("c", cut))
    fleet.run(30)
    assert not fleet.dead_pairs()


def test_home_with_forwarded_port_connects_the_fleet_without_a_vps():
    fleet = settled_fleet(a=SiteSpec(nodes=2, forwards=True), b=SiteSpec(), c=CARRIER_GRADE)
    assert [fleet.transport(*pair.split()) for pair in ("a1 a2", "a2 b1", "b1 c1")] == ["lan", "direct", "a1"]


def test_fleet_finds_the_vps_at_the_new_address_that_tailscale_reaches():
    fleet = settled_fleet()
    vps = fleet.nodes["v1"]
    vps.site.reboot(new_address=True)
    vps.local = (ip_interface(vps.site.public),)
    fleet.run(60)
    assert ("c1", "v1") in fleet.dead_pairs()
    for node in fleet.nodes.values():
        if node is not vps:
            node.mesh.suggest("v1", vps.site.public)
    fleet.run(30)
    assert not fleet.dead_pairs()
    # The address is remembered, so it also works after a reboot while Tailscale is down.
    fleet.nodes["c1"].power_off()
    fleet.nodes["c1"].start()
    fleet.run(30)
    assert not fleet.dead_pairs()


@pytest.mark.parametrize("stopped", ["a1", "c1", "v1"])
def test_agent_restart_loses_no_backup_traffic(stopped):
    fleet = settled_fleet()
    for peer in ("a2", "b1", "c1", "v1"):
        fleet.stream("a1", peer)
    fleet.nodes[stopped].agent.stop()
    fleet.run(100)
    fleet.nodes[stopped].start()
    fleet.run(30)
    assert not fleet.lost(0)
    assert not suboptimal_pairs(fleet)


def test_agents_that_cannot_send_discovery_pings_use_the_relay():
    fleet = NatFleet(0, **FIVE)
    for node in fleet.nodes.values():
        node.can_ping = False
    fleet.run(60)
    fleet.dead_pairs()
    assert not fleet.dead_pairs()


@pytest.mark.parametrize(("ttls", "transport"), [(mesh._TTLS, "direct"), ((64,), "v1")])
def test_pings_with_a_short_ttl_connect_homes_whose_routers_track_unsolicited_packets(ttls, transport, monkeypatch):
    monkeypatch.setattr(mesh, "_TTLS", ttls)
    fleet = NatFleet(0, v=VPS, a=SiteSpec(tracks=True), b=SiteSpec(tracks=True))
    fleet.blocked = {("a", "b"), ("b", "a")}
    fleet.run(20)
    fleet.blocked = set()
    fleet.run(100)
    assert fleet.transport("a1", "b1") == transport


def test_direct_pairs_soon_search_for_a_better_endpoint_only_every_five_minutes(monkeypatch):
    fleet = settled_fleet(v=VPS, a=SiteSpec(3), b=SiteSpec(3))
    fleet.run(105)
    assert not suboptimal_pairs(fleet)
    searches, start_round = [], mesh.Mesh._start_round
    monkeypatch.setattr(mesh.Mesh, "_start_round", lambda *arguments: searches.append(start_round(*arguments)))
    fleet.run(200)
    assert not searches
    fleet.run(100)
    assert searches


def test_direct_pair_that_fell_back_to_the_relay_does_not_wait_for_the_longest_pause():
    fleet = settled_fleet(v=VPS, a=SiteSpec(), b=SiteSpec())
    fleet.stream("a1", "b1", every_s=0.5)
    fleet.run(38)
    fleet.blocked = {("a", "b"), ("b", "a")}
    fleet.run(10)
    assert fleet.transport("a1", "b1") == "v1"
    fleet.blocked = set()
    fleet.run(60)
    assert fleet.transport("a1", "b1") == "direct"
