"""Tests the routes that a node should have, and the diff that installs them, with examples and property tests."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from support import wording
from vagus_agent.base.kernel.entries import Route, Rule
from vagus_agent.config import (
    Config,
    MqttConfig,
    PathConfig,
    Peer,
    PeerTunnel,
    SteeringConfig,
    TailscaleConfig,
    TunnelConfig,
)
from vagus_agent.failover.routing.layout import diff, wanted_routes
from vagus_agent.links.routes.lookup import path_of
from vagus_agent.links.routes.rules import wanted_rules
from vagus_agent.overlay.mtu import route_mtus

UP = {"overlay": 3, "backup": 5, "lte": 7}

BERLIN = Peer(
    name="berlin",
    addresses=(ip_address("10.99.0.2"), ip_address("fd99::2")),
    prefixes=(ip_network("192.168.20.0/24"),),
    via={"backup": (ip_address("10.8.0.2"), ip_address("fd08::2"))},
)
OSLO = Peer(name="oslo", addresses=(ip_address("10.99.0.3"),), paths=("overlay", "lte"))


def config(*peers: Peer, addresses: tuple[str, ...] = ("10.99.0.1", "fd99::1")) -> Config:
    return Config(
        fleet="f",
        node="austin",
        addresses=tuple(map(ip_address, addresses)),
        paths=(
            PathConfig(name="overlay", interface="tailscale0"),
            PathConfig(name="backup", interface="wg0"),
            PathConfig(name="lte", interface="wwan0"),
        ),
        mqtt=MqttConfig(brokers=()),
        keys_file="/etc/vagus/keys.toml",
        peers=peers,
    )


def format_routes(routes: frozenset[Route]) -> list[str]:
    return [str(route) for route in sorted(routes, key=lambda r: (r.family, r.destination, r.metric))]


def test_tcp_segments_between_nodes_behind_nat_are_small_enough_for_a_relay() -> None:
    backup = PathConfig(name="backup", interface="wg0", tunnel=TunnelConfig(addresses=(), key_file="/k"))
    for endpoint, sizes in (("", {(4, 1320), (6, 1300)}), ("berlin.example.org:51820", {(4, 0), (6, 0)})):
        peer = replace(BERLIN, tunnels={"backup": PeerTunnel(key="", endpoint=endpoint)})
        routes = wanted_routes(replace(config(peer), paths=(backup,)), UP, {}).routes
        assert {(route.family, route.mss) for route in routes if route.device} == sizes


@pytest.mark.parametrize(("mtu", "sizes"), [(1420, {(4, 0), (6, 0)}), (1320, {(4, 1208), (6, 1188)})])
def test_tcp_segment_size_is_lowered_only_if_the_tunnel_mtu_is_too_small_for_relaying(
    mtu: int, sizes: set[tuple[int, int]]
) -> None:
    backup = PathConfig(name="backup", interface="wg0", tunnel=TunnelConfig(addresses=(), key_file="/k", mtu=mtu))
    node = config(replace(BERLIN, tunnels={"backup": PeerTunnel(key="")}))
    routes = wanted_routes(replace(node, paths=(node.paths[0], backup)), UP, {}).routes
    assert {(route.family, route.mss) for route in routes if route.device == "wg0"} == sizes


def test_every_standby_route_has_tailscales_mtu() -> None:
    routes = wanted_routes(config(BERLIN), UP, {"berlin": "backup"}).routes
    assert {(route.device, route.mtu) for route in routes} == {
        ("tailscale0", 0),
        ("wg0", 1280),
        ("wwan0", 1280),
        (None, 0),
    }


def test_only_paths_listed_after_tailscale_get_an_mtu_limit() -> None:
    overlay, backup, lte = config().paths
    renamed = replace(config(), paths=(replace(overlay, interface="mesh0"), backup))
    assert route_mtus(renamed) == {}
    assert route_mtus(replace(renamed, tailscale=TailscaleConfig())) == {"backup": 1280}
    assert route_mtus(replace(config(), paths=(lte, overlay, backup))) == {"backup": 1280}
    assert route_mtus(replace(config(), steering=SteeringConfig(enabled=False))) == {}


def test_peer_gets_one_route_per_path_and_an_unreachable_route_as_the_last_resort() -> None:
    assert format_routes(wanted_routes(config(BERLIN), UP, {}).routes) == [
        "10.99.0.2/32 dev tailscale0 metric 100",
        "10.99.0.2/32 via 10.8.0.2 dev wg0 metric 500",
        "10.99.0.2/32 dev wwan0 metric 600",
        "unreachable 10.99.0.2/32 metric 9999",
        "192.168.20.0/24 dev tailscale0 metric 100",
        "192.168.20.0/24 via 10.8.0.2 dev wg0 metric 500",
        "192.168.20.0/24 dev wwan0 metric 600",
        "unreachable 192.168.20.0/24 metric 9999",
        "fd99::2/128 dev tailscale0 metric 100",
        "fd99::2/128 via fd08::2 dev wg0 metric 500",
        "fd99::2/128 dev wwan0 metric 600",
        "unreachable fd99::2/128 metric 9999",
    ]


def test_routes_use_the_nodes_ipv4_or_ipv6_service_address_as_their_source() -> None:
    sources = {(r.family, r.kind, r.source) for r in wanted_routes(config(BERLIN), UP, {"berlin": "backup"}).routes}
    assert sources == {
        (4, "unicast", "10.99.0.1"),
        (6, "unicast", "fd99::1"),
        (4, "unreachable", None),
        (6, "unreachable", None),
    }


def test_moving_a_peer_adds_one_route_per_destination_and_removes_none() -> None:
    before = wanted_routes(config(BERLIN, OSLO), UP, {}).routes
    after = wanted_routes(config(BERLIN, OSLO), UP, {"berlin": "backup"}).routes
    assert before < after
    assert format_routes(after - before) == [
        "10.99.0.2/32 via 10.8.0.2 dev wg0 metric 10",
        "192.168.20.0/24 via 10.8.0.2 dev wg0 metric 10",
        "fd99::2/128 via fd08::2 dev wg0 metric 10",
    ]


def test_assigning_the_primary_path_adds_no_route() -> None:
    assert wanted_routes(config(BERLIN), UP, {"berlin": "overlay"}) == wanted_routes(config(BERLIN), UP, {})


def test_peer_gets_routes_only_over_its_configured_paths() -> None:
    assert format_routes(wanted_routes(config(OSLO), UP, {"oslo": "lte"}).routes) == [
        "10.99.0.3/32 dev wwan0 metric 10",
        "10.99.0.3/32 dev tailscale0 metric 100",
        "10.99.0.3/32 dev wwan0 metric 500",
        "unreachable 10.99.0.3/32 metric 9999",
    ]


def test_routes_over_a_missing_interface_are_omitted_and_reported() -> None:
    layout = wanted_routes(config(OSLO), {"overlay": None, "lte": None}, {"oslo": "lte"})
    assert format_routes(layout.routes) == ["unreachable 10.99.0.3/32 metric 9999"]
    assert layout.missing == (
        f"no rung overlay to oslo: interface tailscale0 {wording.INTERFACE_GONE}",
        f"no rung lte to oslo: interface wwan0 {wording.INTERFACE_GONE}",
        f"no override lte to oslo: interface wwan0 {wording.INTERFACE_GONE}",
    )


def test_node_without_an_ipv6_service_address_skips_ipv6_routes_and_reports_why() -> None:
    layout = wanted_routes(config(BERLIN, addresses=("10.99.0.1",)), UP, {})
    assert {route.family for route in layout.routes} == {4}
    assert layout.missing == ("fd99::2/128 of berlin is not routed: this node has no service address of that family",)
    assert {rule.family for rule in wanted_rules(config(addresses=("10.99.0.1",)), (4, 6))} == {4}


def test_assignment_for_an_unknown_peer_or_path_adds_no_route() -> None:
    layout = wanted_routes(config(OSLO), UP, {"oslo": "backup", "evil": "overlay"})
    assert layout.routes == wanted_routes(config(OSLO), UP, {}).routes
    assert layout.missing == (
        "evil is not a peer of this node",
        "there is no path backup to oslo in the configuration",
    )


def test_routing_rule_does_not_apply_to_packets_that_tailscale_marks_as_its_own() -> None:
    assert wanted_rules(config(), (4,)) == {
        Rule(4, 5180, 5180, mark=0x80000, mask=0xFF0000, inverted=True, protocol=118)
    }
    assert [str(rule) for rule in wanted_rules(config(), (6,))] == [
        "IPv6 rule 5180: not from all fwmark 0x80000/0xff0000 lookup 5180"
    ]


def test_path_is_identified_by_route_device_and_gateway() -> None:
    assert path_of(config(), BERLIN, 4, "tailscale0", None) == "overlay"
    assert path_of(config(), BERLIN, 4, "wg0", "10.8.0.2") == "backup"
    assert path_of(config(), BERLIN, 4, "wg0", None) == ""
    assert path_of(config(), OSLO, 4, "wg0", None) == ""
    assert path_of(config(), OSLO, 4, None, None) == ""


# --- Property tests, with few destinations and metrics so that routes collide ----------------------------------------

DESTINATIONS = ("10.99.0.2/32", "10.99.0.3/32", "fd99::2/128")

routes = st.builds(
    lambda destination, metric, device: Route(
        family=6 if ":" in destination else 4,
        destination=destination,
        metric=metric,
        kind="unicast" if device else "unreachable",
        device=device,
    ),
    st.sampled_from(DESTINATIONS),
    st.sampled_from((10, 50, 100, 500, 9999)),
    st.sampled_from(("tailscale0", "wg0", None)),
)
# Generate routing tables without two routes that share a `Route.key`, because the kernel could not hold both.
tables = st.lists(routes, unique_by=lambda route: route.key).map(frozenset)
layouts = st.builds(
    lambda interfaces, overrides: wanted_routes(config(BERLIN, OSLO), interfaces, overrides).routes,
    st.fixed_dictionaries({path: st.sampled_from((None, 3)) for path in UP}),
    st.dictionaries(st.sampled_from(("berlin", "oslo")), st.sampled_from(tuple(UP))),
)


def table_states(goal: frozenset[Route], table: frozenset[Route]) -> list[frozenset[Route]]:
    """Simulate changing the routing table from `table` to `goal`, and return it at the start and after each write."""
    add, remove = diff(goal, table)
    states = [table]
    for route in add:
        states.append(frozenset(other for other in states[-1] if other.key != route.key) | {route})
    for route in remove:
        assert route in states[-1]
        states.append(states[-1] - {route})
    return states


def is_reachable(table: frozenset[Route], destination: str) -> bool:
    candidates = [route for route in table if route.destination == destination]
    return bool(candidates) and min(candidates, key=lambda route: route.metric).kind == "unicast"


@given(tables | layouts, tables | layouts)
def test_applying_the_route_changes_gives_exactly_the_wanted_routes(
    goal: frozenset[Route], table: frozenset[Route]
) -> None:
    assert table_states(goal, table)[-1] == goal
    assert diff(goal, goal) == ([], [])


@given(tables | layouts, tables | layouts)
def test_reachable_destination_stays_reachable_during_route_update(
    goal: frozenset[Route], table: frozenset[Route]
) -> None:
    for destination in (*DESTINATIONS, "192.168.20.0/24"):
        if is_reachable(table, destination) and is_reachable(goal, destination):
            assert all(is_reachable(state, destination) for state in table_states(goal, table))


@given(layouts, layouts)
def test_route_update_never_leaks_traffic_to_the_default_route(goal: frozenset[Route], table: frozenset[Route]) -> None:
    destinations = {route.destination for route in table}
    for state in table_states(goal, table):
        assert {route.destination for route in state} == destinations


@given(tables, tables)
def test_only_routes_that_exist_and_are_not_wanted_are_removed(goal: frozenset[Route], table: frozenset[Route]) -> None:
    add, remove = diff(goal, table)
    assert set(remove) <= table - goal
    assert set(add) == goal - table
