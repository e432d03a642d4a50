"""Tests how agents learn their peers from the fleet's roster.

An agent accepts only members that its own settings allow, and the controller lists only nodes that signed their own
card.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest
from msgspec.structs import replace

from unit.brain_world import KEY, Floor, Outbox
from vagus_agent.config import Config, Mqtt, Path, Peer, PeerTunnel, Roster, Tailscale
from vagus_agent.config import Tunnel as OwnTunnel
from vagus_agent.uplink import roster
from vagus_agent.wireguard import peers
from vagus_agent.wireguard.peers import Change, PeerState, Wanted
from vagus_lab.offline.messages import presence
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


def test_roster_member_is_added_to_the_configured_peers() -> None:
    joined = roster.join(TOKYO, said(BERLIN))
    berlin = Peer(name="berlin", addresses=(ip_address("10.99.0.3"),), via={"backup": (ip_address("10.88.0.3"),)})
    assert joined == (replace(TOKYO, peers=(*TOKYO.peers, berlin)), {})


def test_roster_is_ignored_without_a_roster_table_in_settings() -> None:
    closed = replace(TOKYO, roster=None)
    assert roster.join(closed, said(BERLIN)) == (closed, {})


def test_roster_cannot_override_configured_peers_or_the_node_itself() -> None:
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
def test_invalid_roster_member_is_refused_with_a_reason(changes: dict[str, Any], why: str) -> None:
    joined = roster.join(TOKYO, said(replace(BERLIN, **changes)))
    assert joined.config == TOKYO
    assert why in joined.refused["berlin"]


def test_member_path_address_must_be_inside_the_path_networks() -> None:
    stray = replace(BERLIN, paths={"backup": ("203.0.113.9", "10.88.0.3", "10.88.0.4")})
    *_, peer = roster.join(TOKYO, said(stray)).config.peers
    assert (peer.via, peer.paths) == ({"backup": (ip_address("10.88.0.3"),)}, ("backup",))


def test_second_member_with_the_same_address_is_refused() -> None:
    joined = roster.join(TOKYO, said(replace(BERLIN, name="cairo"), BERLIN))
    assert [peer.name for peer in joined.config.peers] == ["austin", "berlin"]
    assert "10.99.0.3/32 of berlin" in joined.refused["cairo"]


def test_roster_peers_are_capped_at_the_report_link_limit() -> None:
    many = [
        replace(BERLIN, name=f"n{index:03}", addresses=(f"192.168.9.{index}",), paths={"overlay": (), "backup": ()})
        for index in range(100)
    ]
    joined = roster.join(TOKYO, said(*many))
    assert 2 * len(joined.config.peers) == MAX_LINKS
    assert len(joined.refused) == 1 + 100 - MAX_LINKS // 2


def test_node_advertises_path_and_lan_addresses_but_not_container_ones() -> None:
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


# --- WireGuard peers -------------------------------------------------------------------------------------------------


def networks(*texts: str) -> frozenset[Any]:
    return frozenset(map(ip_network, texts))


B = Wanted(networks("10.88.0.3/32", "10.99.0.3/32"), 25)
WITH_KEY = replace(BERLIN, tunnels={"backup": Tunnel(key=KEY_1, endpoint="berlin.example.org:51820")})


def changes(there, before=(), *, members=(WITH_KEY,), in_file=()):
    known, path = roster.join(TOKYO, said(*members)).config.peers, TOKYO.paths[1]
    wanted = {each.tunnels["backup"].key: Wanted(peers.allowed(each, path), 25) for each in known if each.tunnels}
    return list(peers.changes(there, wanted, peers.owned(before, known, in_file, path, there)))


@pytest.mark.parametrize("key", ["not a key", "B" * 43 + "=", KEY_3 + "\n"])
def test_roster_adds_tunnels_only_for_new_peers_with_valid_keys(key) -> None:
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


def test_missing_or_outdated_wireguard_peer_is_updated() -> None:
    assert changes({}) == [Change(KEY_1, *B)]
    assert changes({KEY_1: PeerState(*B)}, [KEY_1]) == []
    assert changes({KEY_1: PeerState(networks("10.88.0.9/32"))}, [KEY_1]) == [Change(KEY_1, *B)]
    assert changes({KEY_1: PeerState(B.allowed)}, [KEY_1]) == [Change(KEY_1, keepalive_s=25)]


def test_only_wireguard_peers_created_by_vagus_are_removed() -> None:
    there = {KEY_1: PeerState(*B), KEY_2: PeerState(networks("10.88.0.4/32"))}
    assert changes(there, [KEY_1, KEY_3], members=()) == [Change(KEY_1, remove=True)]


def test_member_moved_into_the_settings_file_keeps_its_wireguard_peer() -> None:
    there = {KEY_1: PeerState(*B), KEY_2: PeerState()}
    assert changes(there, [KEY_1, KEY_2], members=[BERLIN], in_file=["berlin"]) == [Change(KEY_2, remove=True)]


def test_wireguard_peer_is_adopted_when_settings_file_names_its_key() -> None:
    assert changes({KEY_1: PeerState()}, in_file=["berlin"]) == [Change(KEY_1, *B)]


def test_own_wireguard_peers_are_recognised_without_saved_state() -> None:
    path = replace(TOKYO.paths[1], tunnel=OwnTunnel(addresses=(), key_file="/k"))
    known = roster.join(TOKYO, said(WITH_KEY)).config.peers
    for more, owned in (("248.3.0.0/16", {KEY_1}), ("192.168.7.0/24", set())):
        assert peers.owned((), known, (), path, {KEY_1: PeerState(B.allowed | networks(more))}) == owned


def test_node_keeps_advertising_its_tunnel_while_it_restarts() -> None:
    assert roster.with_known_tunnels(replace(BERLIN, paths={"overlay": (), "backup": ()}), WITH_KEY) == WITH_KEY
    rekeyed = replace(BERLIN, tunnels={"backup": Tunnel(key=KEY_2)})
    assert roster.with_known_tunnels(rekeyed, WITH_KEY) == rekeyed


def test_foreign_wireguard_peer_keeps_its_allowed_ips() -> None:
    assert changes({KEY_1: PeerState(networks("10.0.0.0/8"))}) == []
    assert changes({KEY_2: PeerState(networks("10.99.0.3/32"))}) == [Change(KEY_1, networks("10.88.0.3/32"), 25)]


# --- The controller's side -------------------------------------------------------------------------------------------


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


def test_roster_lists_and_reaches_every_node_with_a_signed_card() -> None:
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


def test_card_signed_or_sent_by_another_node_is_ignored() -> None:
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


def test_offline_node_stays_in_roster_after_leader_change() -> None:
    floor = Floor()
    show(floor, "a", card("a"))
    show(floor, "b", card("b"))
    floor.run(1)
    epoch = floor.brain.leadership.epoch
    # The new controller knows only the broker's retained messages, which for b is its last will by now.
    floor.start(session="s2")
    show(floor, "a", card("a"))
    floor.run(10)
    assert names(floor.outbox, "a") == ["a", "b"]
    found = told(floor.outbox, "a")
    assert found is not None
    assert found.epoch == floor.brain.leadership.epoch > epoch


def test_controller_raises_its_epoch_above_a_node_with_newer_roster() -> None:
    floor = Floor()
    show(floor, "a", card("a", epoch=40))
    floor.run(1)
    found = told(floor.outbox, "a")
    assert found is not None
    assert found.epoch > 40


def test_roster_is_signed_and_valid_for_one_node_only() -> None:
    payload = seal_roster(said(BERLIN), node_key(KEY, "tokyo"))
    assert open_roster(payload, node_key(KEY, "tokyo"), "home", "tokyo") == said(BERLIN)
    assert isinstance(open_roster(payload, node_key(KEY, "austin"), "home", "austin"), Rejected)
    assert isinstance(open_roster(payload, node_key(KEY, "tokyo"), "home", "austin"), Rejected)
    assert isinstance(
        open_roster(payload.replace(b"berlin", b"cairoo"), node_key(KEY, "tokyo"), "home", "tokyo"), Rejected
    )
