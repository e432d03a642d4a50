"""Tests which peers get copies of their packets, and over which path."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from vagus_agent.config import Config, MqttConfig, PathConfig, Peer
from vagus_agent.failover.copies.plan import PathDevice, plan_peer, table_layout
from vagus_agent.links.prober import Prober
from vagus_protocol.messages import CopyState, LinkState

CONFIG = Config(
    fleet="home",
    node="a",
    addresses=(ip_address("10.118.0.1"),),
    paths=(
        PathConfig(name="overlay", interface="tailscale0"),
        PathConfig(name="backup", interface="wg-vagus"),
        PathConfig(name="lte", interface="wg-lte", metered=True),
    ),
    mqtt=MqttConfig(brokers=()),
    keys_file="",
    peers=(Peer(name="b", addresses=(ip_address("10.118.0.2"),)),),
)
DEVICES = {"overlay": PathDevice(2, 1280), "backup": PathDevice(3, 1420), "lte": PathDevice(4, 1420)}


def plan(current="overlay", *, config=CONFIG, devices=DEVICES, blocked="", states=None, rtts=None, **options):
    links = Prober(config, bytes(32), 1, 0.0, 0.0).links
    for link in links:
        link.state = (states or {}).get(link.path, LinkState.UP)
        link.round_trip.smoothed = (rtts or {}).get(link.path)
        link.blocked_ports = (2380,) if link.path == blocked else ()
    return plan_peer(config, links, current, devices, **({"allowed": True, "peer_accepts": True} | options))


def standbys(peer_plan):
    return {route.path: route.standby for route in peer_plan.routes}


def test_each_path_is_copied_to_the_best_other_path_that_is_not_metered():
    result = plan()
    assert result.state is CopyState.READY
    assert standbys(result) == {"overlay": "backup", "backup": "overlay", "lte": "overlay"}
    assert [(route.standby_index, route.standby_is_narrower) for route in result.routes] == [
        (3, False),
        (2, False),
        (2, False),
    ]


@pytest.mark.parametrize(
    ("option", "state"), [("allowed", CopyState.NOT_ALLOWED), ("peer_accepts", CopyState.PEER_UNSUPPORTED)]
)
def test_copies_need_the_consent_of_the_controller_and_the_peer(option, state):
    assert plan(**{option: False}) == (state, ())


def test_dead_path_is_still_copied_until_the_traffic_has_moved():
    dead = {"overlay": LinkState.DOWN, "lte": LinkState.DOWN}
    assert plan(states=dead).state is CopyState.READY
    moved = plan("backup", states=dead)
    assert moved.state is CopyState.NO_STANDBY
    assert standbys(moved)["overlay"] == "backup"


@pytest.mark.parametrize(
    "fault",
    [
        {"states": {"backup": LinkState.DOWN}},
        {"states": {"backup": LinkState.UNKNOWN}},
        {"blocked": "backup"},
        {"devices": {path: device for path, device in DEVICES.items() if path != "backup"}},
    ],
)
def test_nothing_is_copied_if_only_a_metered_standby_works(fault):
    result = plan(**fault)
    assert result.state is CopyState.METERED
    assert "overlay" not in standbys(result)


def test_suspect_standby_is_kept_but_not_newly_chosen():
    suspect = {"backup": LinkState.SUSPECT}
    assert standbys(plan(states=suspect, previous=plan().routes))["overlay"] == "backup"
    assert "overlay" not in standbys(plan(states=suspect))


def test_peer_that_has_never_answered_is_not_called_unsupported():
    unknown = dict.fromkeys(DEVICES, LinkState.UNKNOWN)
    assert plan(states=unknown, peer_accepts=False).state is CopyState.NO_STANDBY


def test_copies_are_limited_to_the_mtu_of_the_standby():
    config = replace(CONFIG, paths=(PathConfig(name="overlay", interface="eth0"), CONFIG.paths[1]))
    result = plan(config=config, devices=DEVICES | {"overlay": PathDevice(2, 1500)})
    assert [(route.mtu, route.standby_is_narrower) for route in result.routes] == [(1420, True), (1420, False)]


def test_routes_follow_the_round_trip_but_not_its_jitter():
    first = plan(rtts={"overlay": 0.28, "backup": 0.04}).routes
    assert [(route.round_trip_ms, route.lead_ms) for route in first[:2]] == [(280, 120), (40, 0)]
    assert plan(rtts={"overlay": 0.31, "backup": 0.06}, previous=first).routes == first
    direct = plan(rtts={"overlay": 0.04, "backup": 0.04}, previous=first).routes[0]
    assert (direct.round_trip_ms, direct.lead_ms) == (40, 0)


def test_lost_probe_counts_only_on_the_current_path_and_not_while_all_paths_are_silent():
    def lost(**states):
        return [route.path for route in plan(states=states, previous=plan().routes).routes if route.probe_lost]

    assert lost(overlay=LinkState.DOWN) == ["overlay"]
    assert lost(lte=LinkState.DOWN) == lost(overlay=LinkState.SUSPECT) == lost() == []


def test_address_inside_another_peers_prefix_is_matched_first():
    gateway = Peer(name="gateway", addresses=(), prefixes=(ip_network("10.118.0.0/24"), ip_network("fd00::/64")))
    layout = table_layout(replace(CONFIG, peers=(gateway, *CONFIG.peers)))
    assert [peer for _, peer in layout.networks(4)] == ["b", "gateway"]
