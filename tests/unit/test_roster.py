"""Peers from the fleet's roster: an agent takes those that its own file has room for, and a controller names nobody who
did not say so himself."""

from __future__ import annotations

from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest
from msgspec.structs import replace

from unit.brain_world import KEY, Floor, Outbox
from unit.fleet_builders import presence
from vagus_agent.config import Config, Mqtt, Path, Peer, PeerTunnel, Roster, Tailscale
from vagus_agent.config import Tunnel as OwnTunnel
from vagus_agent.core import roster
from vagus_agent.wireguard import peers
from vagus_agent.wireguard.peers import Change, PeerState, Wanted
from vagus_protocol import messages, topics
from vagus_protocol.codec import MAX_LINKS, Rejected
from vagus_protocol.messages import Card, Member, Tunnel
from vagus_protocol.signing import node_key, open_roster, seal_card, seal_roster

TOKYO = Config(
    fleet="home",
    node="tokyo",
    addresses=(ip_address("10.99.0.1"),),
    paths=(
        Path(name="overlay", interface="tailscale0", networks=(ip_network("100.64.0.0/10"),)),
        Path(name="backup", interface="wg0", networks=(ip_network("10.88.0.0/24"),)),
    ),
    mqtt=Mqtt(brokers=()),
    keys_file="/k",
    peers=(Peer(name="austin", addresses=(ip_address("10.99.0.2"),), prefixes=(ip_network("192.168.2.0/24"),)),),
    roster=Roster(networks=(ip_network("10.99.0.0/24"), ip_network("192.168.0.0/16"))),
    tailscale=Tailscale(),
)
BERLIN = Member(name="berlin", addresses=("10.99.0.3",), paths={"overlay": (), "backup": ("10.88.0.3",)})


KEY_1, KEY_2, KEY_3 = (letter * 43 + "=" for letter in "AEI")


def said(*members: Member, epoch: int = 1, generation: int = 1) -> messages.Roster:
    return messages.Roster(v=1, fleet="home", node="tokyo", epoch=epoch, generation=generation, members=members)


def test_a_member_becomes_a_peer_beside_those_of_the_file() -> None:
    joined = roster.join(TOKYO, said(BERLIN))
    berlin = Peer(name="berlin", addresses=(ip_address("10.99.0.3"),), via={"backup": (ip_address("10.88.0.3"),)})
    assert joined == (replace(TOKYO, peers=(*TOKYO.peers, berlin)), {})


def test_without_its_table_a_file_names_all_peers() -> None:
    closed = replace(TOKYO, roster=None)
    assert roster.join(closed, said(BERLIN)) == (closed, {})


def test_what_the_file_says_of_a_peer_and_of_itself_wins() -> None:
    others = [replace(BERLIN, name=name, addresses=("10.99.0.77",)) for name in ("austin", "tokyo")]
    assert roster.join(TOKYO, said(*others)) == (TOKYO, {})


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"addresses": ("10.99.1.3",)}, "its service address 10.99.1.3 is outside this node's roster.networks"),
        ({"addresses": ("10.99.0.3", "8.8.8.8")}, "8.8.8.8 is outside"),
        ({"addresses": ("10.99.0.1",)}, "inside 10.99.0.1/32 of tokyo"),
        ({"addresses": ("10.99.0.2",)}, "inside 10.99.0.2/32 of austin"),
        ({"addresses": ("192.168.2.9",)}, "inside 192.168.2.0/24 of austin"),
        ({"addresses": ()}, "no service address of this node's family"),
        ({"addresses": ("10.99.0.0/24",)}, "does not appear to be an IPv4 or IPv6 address"),
        ({"addresses": ("10.99.0.3", "fd99:0::2")}, "must be written as fd99::2"),
        ({"tunnels": {"backup": Tunnel(key=KEY_1, lan=("nowhere",))}}, "does not appear to be"),
        ({"paths": {"lte": ()}}, "none of the paths overlay, backup"),
    ],
)
def test_a_member_that_does_not_fit_is_no_peer(changes: dict[str, Any], why: str) -> None:
    joined = roster.join(TOKYO, said(replace(BERLIN, **changes)))
    assert joined.config == TOKYO
    assert why in joined.refused["berlin"]


def test_an_address_on_a_path_counts_inside_that_path_alone() -> None:
    stray = replace(BERLIN, paths={"backup": ("203.0.113.9", "10.88.0.3", "10.88.0.4")})
    *_, peer = roster.join(TOKYO, said(stray)).config.peers
    assert (peer.via, peer.paths) == ({"backup": (ip_address("10.88.0.3"),)}, ("backup",))


def test_of_two_members_with_one_address_one_is_a_peer() -> None:
    joined = roster.join(TOKYO, said(replace(BERLIN, name="cairo"), BERLIN))
    assert [peer.name for peer in joined.config.peers] == ["austin", "berlin"]
    assert "10.99.0.3/32 of berlin" in joined.refused["cairo"]


def test_there_are_no_more_links_than_a_report_has_room_for() -> None:
    many = [
        replace(BERLIN, name=f"n{index:03}", addresses=(f"192.168.9.{index}",), paths={"overlay": (), "backup": ()})
        for index in range(100)
    ]
    joined = roster.join(TOKYO, said(*many))
    assert 2 * len(joined.config.peers) == MAX_LINKS
    assert len(joined.refused) == 1 + 100 - MAX_LINKS // 2


def test_a_node_tells_its_addresses_inside_its_own_paths() -> None:
    machine = [
        ("tailscale0", "100.64.0.1/32"),
        ("wg0", "10.88.0.1/24"),
        ("wg0", "fe80::1/64"),
        ("cni0", "10.42.0.1/24"),
        ("docker0", "172.17.0.1/16"),
        ("eth0", "192.168.1.5/24"),
    ]
    backup = replace(TOKYO.paths[1], endpoint="tokyo.example.org:51820")
    config = replace(TOKYO, paths=(TOKYO.paths[0], backup), roster=None)
    mine = roster.own(
        config, [(device, ip_interface(address)) for device, address in machine], {"backup": (KEY_1, 51820)}
    )
    assert mine == Member(
        name="tokyo",
        addresses=("10.99.0.1",),
        paths={"overlay": (), "backup": ("10.88.0.1",)},
        tunnels={"backup": Tunnel(key=KEY_1, endpoint="tokyo.example.org:51820", port=51820, lan=("192.168.1.5",))},
    )


# --- WireGuard's peers -----------------------------------------------------------------------------------------------


def networks(*texts: str) -> frozenset[Any]:
    return frozenset(map(ip_network, texts))


B = Wanted(networks("10.88.0.3/32", "10.99.0.3/32"), 25)
WITH_KEY = replace(BERLIN, tunnels={"backup": Tunnel(key=KEY_1, endpoint="berlin.example.org:51820")})


def changes(there, before=(), *, members=(WITH_KEY,), in_file=()):
    known, path = roster.join(TOKYO, said(*members)).config.peers, TOKYO.paths[1]
    wanted = {each.tunnels["backup"].key: Wanted(peers.allowed(each, path), 25) for each in known if each.tunnels}
    return list(peers.changes(there, wanted, peers.owned(before, known, in_file, path, there)))


@pytest.mark.parametrize("key", ["not a key", "B" * 43 + "=", KEY_3 + "\n"])
def test_a_peer_of_the_roster_has_a_tunnel_and_one_of_the_file_has_its_own(key) -> None:
    members = [
        WITH_KEY,
        replace(BERLIN, name="austin", addresses=("10.99.0.2",), tunnels={"backup": Tunnel(key=KEY_2)}),
        Member(name="delhi", addresses=("10.99.0.4",), paths={"backup": ()}, tunnels={"backup": Tunnel(key=key)}),
    ]
    berlin = {"backup": PeerTunnel(key=KEY_1, endpoint="berlin.example.org:51820", port=0)}
    assert [peer.tunnels for peer in roster.join(TOKYO, said(*members)).config.peers] == [{}, berlin, {}]


@pytest.mark.parametrize(
    ("differs", "why"), [({"tunnels": {}}, "10.88.0.3/32 of"), ({"paths": {"backup": ()}}, "key as")]
)
def test_a_tunnel_address_or_key_belongs_to_one_peer(differs, why) -> None:
    rival = replace(WITH_KEY, name="cairo", addresses=("10.99.0.4",), **differs)
    assert f"{why} berlin" in roster.join(TOKYO, said(WITH_KEY, rival)).refused["cairo"]


def test_what_is_missing_is_made_and_what_is_there_stays() -> None:
    assert changes({}) == [Change(KEY_1, *B)]
    assert changes({KEY_1: PeerState(*B)}, [KEY_1]) == []
    assert changes({KEY_1: PeerState(networks("10.88.0.9/32"))}, [KEY_1]) == [Change(KEY_1, *B)]
    assert changes({KEY_1: PeerState(B.allowed)}, [KEY_1]) == [Change(KEY_1, keepalive_s=25)]


def test_only_our_own_peer_goes_when_its_member_leaves() -> None:
    there = {KEY_1: PeerState(*B), KEY_2: PeerState(networks("10.88.0.4/32"))}
    assert changes(there, [KEY_1, KEY_3], members=()) == [Change(KEY_1, remove=True)]


def test_a_member_that_moves_into_the_file_keeps_its_wireguard_peer() -> None:
    there = {KEY_1: PeerState(*B), KEY_2: PeerState()}
    assert changes(there, [KEY_1, KEY_2], members=[BERLIN], in_file=["berlin"]) == [Change(KEY_2, remove=True)]


def test_a_peer_whose_key_the_file_names_is_adopted() -> None:
    assert changes({KEY_1: PeerState()}, in_file=["berlin"]) == [Change(KEY_1, *B)]


def test_our_peers_on_our_interface_are_recognised_without_the_record() -> None:
    path = replace(TOKYO.paths[1], tunnel=OwnTunnel(addresses=(), key_file="/k"))
    known = roster.join(TOKYO, said(WITH_KEY)).config.peers
    for more, owned in (("248.3.0.0/16", {KEY_1}), ("192.168.7.0/24", set())):
        assert peers.owned((), known, (), path, {KEY_1: PeerState(B.allowed | networks(more))}) == owned


def test_a_tunnel_that_restarts_stays_on_the_card() -> None:
    assert roster.with_known_tunnels(replace(BERLIN, paths={"overlay": (), "backup": ()}), WITH_KEY) == WITH_KEY
    rekeyed = replace(BERLIN, tunnels={"backup": Tunnel(key=KEY_2)})
    assert roster.with_known_tunnels(rekeyed, WITH_KEY) == rekeyed


def test_a_peer_that_somebody_else_made_keeps_all_that_it_has() -> None:
    assert changes({KEY_1: PeerState(networks("10.0.0.0/8"))}) == []
    assert changes({KEY_2: PeerState(networks("10.99.0.3/32"))}) == [Change(KEY_1, networks("10.88.0.3/32"), 25)]


# --- the controller --------------------------------------------------------------------------------------------------


def card(node: str, address: str = "", epoch: int = 0, by: str = "") -> str:
    member = Member(name=node, addresses=(address or f"10.99.0.{ord(node)}",), paths={"overlay": ()})
    return seal_card(Card(v=1, fleet="test", member=member, epoch=epoch), node_key(KEY, by or node))


def show(floor: Floor, node: str, text: str) -> None:
    floor.say(node, "presence", presence(node, *(peer for peer in "abc" if peer != node), card=text))


def told(outbox: Outbox, node: str) -> messages.Roster | None:
    payload = outbox.retained.get(topics.roster("test", node))
    if payload is None:
        return None
    found = open_roster(payload, node_key(KEY, node), "test", node)
    assert not isinstance(found, Rejected)
    return found


def names(outbox: Outbox, node: str) -> list[str]:
    found = told(outbox, node)
    return [] if found is None else [member.name for member in found.members]


def test_each_node_with_a_card_hears_of_all_that_have_one() -> None:
    floor = Floor()
    show(floor, "a", card("a"))
    floor.run(1)
    show(floor, "b", card("b"))
    floor.run(1)
    assert [names(floor.outbox, node) for node in "abc"] == [["a", "b"], ["a", "b"], []]
    before = floor.outbox.published.count(topics.roster("test", "a"))
    show(floor, "b", card("b"))
    floor.run(5)
    assert floor.outbox.published.count(topics.roster("test", "a")) == before


def test_nobody_speaks_for_another_node() -> None:
    floor = Floor()
    show(floor, "a", card("a"))
    show(floor, "b", card("b", by="a"))
    show(floor, "c", card("a"))
    floor.run(1)
    assert names(floor.outbox, "a") == ["a"]


def test_an_address_stays_with_the_node_that_had_it_first() -> None:
    floor = Floor()
    show(floor, "b", card("b", "10.99.0.7"))
    floor.run(1)
    show(floor, "a", card("a", "10.99.0.7"))
    floor.run(1)
    assert names(floor.outbox, "b") == ["b"]


def test_a_node_that_is_away_stays_a_member_when_another_controller_leads() -> None:
    floor = Floor()
    show(floor, "a", card("a"))
    show(floor, "b", card("b"))
    floor.run(1)
    epoch = floor.brain.leadership.epoch
    # It knows what the broker retains; of b that is a last will by now.
    floor.start(session="s2")
    show(floor, "a", card("a"))
    floor.run(10)
    assert names(floor.outbox, "a") == ["a", "b"]
    found = told(floor.outbox, "a")
    assert found is not None
    assert found.epoch == floor.brain.leadership.epoch > epoch


def test_a_node_that_took_a_newer_roster_is_told_under_a_newer_epoch() -> None:
    floor = Floor()
    show(floor, "a", card("a", epoch=40))
    floor.run(1)
    found = told(floor.outbox, "a")
    assert found is not None
    assert found.epoch > 40


def test_a_roster_is_for_one_node_and_signed() -> None:
    payload = seal_roster(said(BERLIN), node_key(KEY, "tokyo"))
    assert open_roster(payload, node_key(KEY, "tokyo"), "home", "tokyo") == said(BERLIN)
    assert isinstance(open_roster(payload, node_key(KEY, "austin"), "home", "austin"), Rejected)
    assert isinstance(open_roster(payload, node_key(KEY, "tokyo"), "home", "austin"), Rejected)
    assert isinstance(
        open_roster(payload.replace(b"berlin", b"cairoo"), node_key(KEY, "tokyo"), "home", "tokyo"), Rejected
    )
