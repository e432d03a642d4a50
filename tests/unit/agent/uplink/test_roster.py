"""Tests how agents learn their peers from the roster, the controller's list of the fleet's nodes.

An agent accepts only members that its own settings allow. The controller lists only nodes that have signed their own
card, the message with their addresses and keys.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, ControllerHarness, MemoryOutbox
from vagus_agent.base.kernel.entries import PeerChange, PeerState
from vagus_agent.config import (
    Config,
    MqttConfig,
    PathConfig,
    Peer,
    PeerTunnel,
    RosterConfig,
    TailscaleConfig,
    TunnelConfig,
)
from vagus_agent.failover.wireguard import peers
from vagus_agent.failover.wireguard.peers import WantedPeer
from vagus_agent.uplink import roster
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
        PathConfig(name="overlay", interface="tailscale0", networks=(ip_network("100.64.0.0/10"),)),
        PathConfig(name="backup", interface="wg0", networks=(ip_network("10.88.0.0/24"),)),
    ),
    mqtt=MqttConfig(brokers=()),
    keys_file="/k",
    peers=(Peer(name="austin", addresses=(ip_address("10.99.0.2"),), prefixes=(ip_network("192.168.2.0/24"),)),),
    roster=RosterConfig(networks=(ip_network("10.99.0.0/24"), ip_network("192.168.0.0/16"))),
    tailscale=TailscaleConfig(),
)
BERLIN = Member(name="berlin", addresses=("10.99.0.3",), paths={"overlay": (), "backup": ("10.88.0.3",)})


KEY_1, KEY_2, KEY_3 = (letter * 43 + "=" for letter in "AEI")


def make_roster(*members: Member, epoch: int = 1, generation: int = 1) -> messages.Roster:
    return messages.Roster(v=1, fleet="home", node="tokyo", epoch=epoch, generation=generation, members=members)


def test_node_listed_by_the_controller_is_added_to_the_configured_peers() -> None:
    joined = roster.merge(TOKYO, make_roster(BERLIN))
    berlin = Peer(name="berlin", addresses=(ip_address("10.99.0.3"),), via={"backup": (ip_address("10.88.0.3"),)})
    assert joined == (replace(TOKYO, peers=(*TOKYO.peers, berlin)), {})


def test_controllers_node_list_is_ignored_unless_the_settings_enable_it() -> None:
    closed = replace(TOKYO, roster=None)
    assert roster.merge(closed, make_roster(BERLIN)) == (closed, {})


def test_controllers_node_list_cannot_override_configured_peers_or_the_node_itself() -> None:
    others = [replace(BERLIN, name=name, addresses=("10.99.0.77",)) for name in ("austin", "tokyo")]
    assert roster.merge(TOKYO, make_roster(*others)) == (TOKYO, {})


@pytest.mark.parametrize(
    ("changes", "reason"),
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
def test_invalid_entry_in_the_node_list_is_refused_with_a_reason(changes: dict[str, Any], reason: str) -> None:
    joined = roster.merge(TOKYO, make_roster(replace(BERLIN, **changes)))
    assert joined.config == TOKYO
    assert reason in joined.refused["berlin"]


def test_listed_address_is_ignored_if_it_is_outside_the_network_of_its_path() -> None:
    stray = replace(BERLIN, paths={"backup": ("203.0.113.9", "10.88.0.3", "10.88.0.4")})
    *_, peer = roster.merge(TOKYO, make_roster(stray)).config.peers
    assert (peer.via, peer.paths) == ({"backup": (ip_address("10.88.0.3"),)}, ("backup",))


def test_second_listed_node_with_the_same_address_is_refused() -> None:
    joined = roster.merge(TOKYO, make_roster(replace(BERLIN, name="cairo"), BERLIN))
    assert [peer.name for peer in joined.config.peers] == ["austin", "berlin"]
    assert "10.99.0.3/32 of berlin" in joined.refused["cairo"]


def test_listed_nodes_beyond_the_maximum_number_of_links_are_refused() -> None:
    many = [
        replace(BERLIN, name=f"n{index:03}", addresses=(f"192.168.9.{index}",), paths={"overlay": (), "backup": ()})
        for index in range(100)
    ]
    joined = roster.merge(TOKYO, make_roster(*many))
    assert 2 * len(joined.config.peers) == MAX_LINKS
    assert len(joined.refused) == 1 + 100 - MAX_LINKS // 2


def test_node_advertises_path_and_lan_addresses_but_not_container_ones() -> None:
    interfaces = [
        ("tailscale0", "100.64.0.1/32"),
        ("wg0", "10.88.0.1/24"),
        ("wg0", "fe80::1/64"),
        ("cni0", "10.42.0.1/24"),
        ("docker0", "172.17.0.1/16"),
        ("eth0", "192.168.1.5/24"),
    ]
    backup = replace(TOKYO.paths[1], endpoint="tokyo.example.org:51820")
    config = replace(TOKYO, paths=(TOKYO.paths[0], backup), roster=None)
    member = roster.own_member(
        config, [(device, ip_interface(address)) for device, address in interfaces], {"backup": (KEY_1, 51820)}
    )
    assert member == Member(
        name="tokyo",
        addresses=("10.99.0.1",),
        paths={"overlay": (), "backup": ("10.88.0.1",)},
        tunnels={"backup": Tunnel(key=KEY_1, endpoint="tokyo.example.org:51820", port=51820, lan=("192.168.1.5",))},
    )


# --- WireGuard peers -------------------------------------------------------------------------------------------------


def networks(*texts: str) -> frozenset[Any]:
    return frozenset(map(ip_network, texts))


BERLIN_WANTED = WantedPeer(networks("10.88.0.3/32", "10.99.0.3/32"), 25)
WITH_KEY = replace(BERLIN, tunnels={"backup": Tunnel(key=KEY_1, endpoint="berlin.example.org:51820")})


def peer_changes(existing, before=(), *, members=(WITH_KEY,), in_file=()):
    known_peers, path = roster.merge(TOKYO, make_roster(*members)).config.peers, TOKYO.paths[1]
    wanted = {
        peer.tunnels["backup"].key: WantedPeer(peers.allowed_ips(peer, path), 25)
        for peer in known_peers
        if peer.tunnels
    }
    return list(peers.plan_changes(existing, wanted, peers.owned_keys(before, known_peers, in_file, path, existing)))


@pytest.mark.parametrize("key", ["not a key", "B" * 43 + "=", KEY_3 + "\n"])
def test_tunnels_are_added_only_for_newly_listed_nodes_with_valid_keys(key) -> None:
    members = [
        WITH_KEY,
        replace(BERLIN, name="austin", addresses=("10.99.0.2",), tunnels={"backup": Tunnel(key=KEY_2)}),
        Member(name="delhi", addresses=("10.99.0.4",), paths={"backup": ()}, tunnels={"backup": Tunnel(key=key)}),
    ]
    berlin = {"backup": PeerTunnel(key=KEY_1, endpoint="berlin.example.org:51820", port=0)}
    assert [peer.tunnels for peer in roster.merge(TOKYO, make_roster(*members)).config.peers] == [{}, berlin, {}]


@pytest.mark.parametrize(
    ("overrides", "reason"), [({"tunnels": {}}, "10.88.0.3/32 of"), ({"paths": {"backup": ()}}, "key as")]
)
def test_listed_node_is_refused_if_another_peer_has_its_tunnel_address_or_key(overrides, reason) -> None:
    rival = replace(WITH_KEY, name="cairo", addresses=("10.99.0.4",), **overrides)
    assert f"{reason} berlin" in roster.merge(TOKYO, make_roster(WITH_KEY, rival)).refused["cairo"]


def test_missing_or_outdated_wireguard_peer_is_updated() -> None:
    assert peer_changes({}) == [PeerChange(KEY_1, *BERLIN_WANTED)]
    assert peer_changes({KEY_1: PeerState(*BERLIN_WANTED)}, [KEY_1]) == []
    assert peer_changes({KEY_1: PeerState(networks("10.88.0.9/32"))}, [KEY_1]) == [PeerChange(KEY_1, *BERLIN_WANTED)]
    assert peer_changes({KEY_1: PeerState(BERLIN_WANTED.allowed)}, [KEY_1]) == [PeerChange(KEY_1, keepalive_s=25)]


def test_only_wireguard_peers_created_by_vagus_are_removed() -> None:
    existing = {KEY_1: PeerState(*BERLIN_WANTED), KEY_2: PeerState(networks("10.88.0.4/32"))}
    assert peer_changes(existing, [KEY_1, KEY_3], members=()) == [PeerChange(KEY_1, remove=True)]


def test_listed_node_keeps_its_wireguard_peer_when_it_is_added_to_the_settings_file() -> None:
    existing = {KEY_1: PeerState(*BERLIN_WANTED), KEY_2: PeerState()}
    assert peer_changes(existing, [KEY_1, KEY_2], members=[BERLIN], in_file=["berlin"]) == [
        PeerChange(KEY_2, remove=True)
    ]


def test_vagus_takes_over_an_existing_wireguard_peer_whose_key_is_in_the_settings() -> None:
    assert peer_changes({KEY_1: PeerState()}, in_file=["berlin"]) == [PeerChange(KEY_1, *BERLIN_WANTED)]


def test_agent_recognises_the_wireguard_peers_that_it_created_even_without_saved_state() -> None:
    path = replace(TOKYO.paths[1], tunnel=TunnelConfig(addresses=(), key_file="/k"))
    known_peers = roster.merge(TOKYO, make_roster(WITH_KEY)).config.peers
    for extra_network, owned in (("248.3.0.0/16", {KEY_1}), ("192.168.7.0/24", set())):
        assert (
            peers.owned_keys(
                (), known_peers, (), path, {KEY_1: PeerState(BERLIN_WANTED.allowed | networks(extra_network))}
            )
            == owned
        )


def test_node_keeps_advertising_its_tunnel_while_it_restarts() -> None:
    assert roster.with_known_tunnels(replace(BERLIN, paths={"overlay": (), "backup": ()}), WITH_KEY) == WITH_KEY
    rekeyed = replace(BERLIN, tunnels={"backup": Tunnel(key=KEY_2)})
    assert roster.with_known_tunnels(rekeyed, WITH_KEY) == rekeyed


def test_wireguard_peer_that_vagus_did_not_create_keeps_its_allowed_ips() -> None:
    assert peer_changes({KEY_1: PeerState(networks("10.0.0.0/8"))}) == []
    assert peer_changes({KEY_2: PeerState(networks("10.99.0.3/32"))}) == [
        PeerChange(KEY_1, networks("10.88.0.3/32"), 25)
    ]


# --- The controller's side -------------------------------------------------------------------------------------------


def signed_card(node: str, address: str = "", epoch: int = 0, signer: str = "") -> str:
    member = Member(name=node, addresses=(address or f"10.99.0.{ord(node)}",), paths={"overlay": ()})
    return seal_card(Card(v=1, fleet="test", member=member, epoch=epoch), node_key(KEY, signer or node))


def publish_card(harness: ControllerHarness, node: str, text: str) -> None:
    harness.receive(node, "presence", presence(node, *(peer for peer in "abc" if peer != node), card=text))


def published_roster(outbox: MemoryOutbox, node: str) -> messages.Roster | None:
    payload = outbox.retained.get(topics.roster("test", node))
    if payload is None:
        return None
    published = open_roster(payload, node_key(KEY, node), "test", node)
    assert not isinstance(published, Rejected)
    return published


def roster_names(outbox: MemoryOutbox, node: str) -> list[str]:
    published = published_roster(outbox, node)
    return [] if published is None else [member.name for member in published.members]


def test_every_node_that_signed_its_addresses_is_listed_and_gets_the_list() -> None:
    harness = ControllerHarness()
    publish_card(harness, "a", signed_card("a"))
    harness.run(1)
    publish_card(harness, "b", signed_card("b"))
    harness.run(1)
    assert [roster_names(harness.outbox, node) for node in "abc"] == [["a", "b"], ["a", "b"], []]
    before = harness.outbox.published.count(topics.roster("test", "a"))
    publish_card(harness, "b", signed_card("b"))
    harness.run(5)
    assert harness.outbox.published.count(topics.roster("test", "a")) == before


def test_controller_ignores_a_nodes_addresses_if_another_node_signed_or_sent_them() -> None:
    harness = ControllerHarness()
    publish_card(harness, "a", signed_card("a"))
    publish_card(harness, "b", signed_card("b", signer="a"))
    publish_card(harness, "c", signed_card("a"))
    harness.run(1)
    assert roster_names(harness.outbox, "a") == ["a"]


def test_controller_does_not_list_a_node_that_claims_the_address_of_another_node() -> None:
    harness = ControllerHarness()
    publish_card(harness, "b", signed_card("b", "10.99.0.7"))
    harness.run(1)
    publish_card(harness, "a", signed_card("a", "10.99.0.7"))
    harness.run(1)
    assert roster_names(harness.outbox, "b") == ["b"]


def test_offline_node_stays_in_the_node_list_when_a_new_controller_takes_over() -> None:
    harness = ControllerHarness()
    publish_card(harness, "a", signed_card("a"))
    publish_card(harness, "b", signed_card("b"))
    harness.run(1)
    epoch = harness.engine.leadership.epoch
    # The new controller knows only the broker's retained messages. Node b is offline, so the broker has replaced b's
    # signed addresses with its last will, and only a's addresses are delivered.
    harness.start(session="s2")
    publish_card(harness, "a", signed_card("a"))
    harness.run(10)
    assert roster_names(harness.outbox, "a") == ["a", "b"]
    published = published_roster(harness.outbox, "a")
    assert published is not None
    assert published.epoch == harness.engine.leadership.epoch > epoch


def test_controller_picks_a_higher_epoch_than_any_node_has_seen() -> None:
    harness = ControllerHarness()
    publish_card(harness, "a", signed_card("a", epoch=40))
    harness.run(1)
    published = published_roster(harness.outbox, "a")
    assert published is not None
    assert published.epoch > 40


def test_node_list_is_signed_separately_for_each_node() -> None:
    payload = seal_roster(make_roster(BERLIN), node_key(KEY, "tokyo"))
    assert open_roster(payload, node_key(KEY, "tokyo"), "home", "tokyo") == make_roster(BERLIN)
    assert isinstance(open_roster(payload, node_key(KEY, "austin"), "home", "austin"), Rejected)
    assert isinstance(open_roster(payload, node_key(KEY, "tokyo"), "home", "austin"), Rejected)
    assert isinstance(
        open_roster(payload.replace(b"berlin", b"cairoo"), node_key(KEY, "tokyo"), "home", "tokyo"), Rejected
    )
