"""Tests how the agent interprets Tailscale's status, and that malformed responses are handled safely."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from ipaddress import ip_address, ip_network
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_agent.overlay.checks import TailscaleConnection
from vagus_agent.overlay.localapi import SESSION_S, parse_status
from vagus_protocol.codec import decode, encode
from vagus_protocol.messages import Relay, Report, Tailscale

WALL = datetime(2026, 11, 21, 12, 0, tzinfo=UTC).timestamp()
PEERS = {"pi-2": (ip_address("10.118.0.2"), ip_address("fd00:118::2"))}
BACKUP = (ip_network("10.9.0.0/24"), ip_network("fd00:9::/64"))
JUST_NOW = "2026-11-21T11:59:30.123456789Z"


def peer(**changes: Any) -> dict[str, Any]:
    """Return an idle peer as tailscaled reports it. `Relay` always names the peer's home DERP region."""
    return {
        "ID": "n1",
        "HostName": "pi-2",
        "TailscaleIPs": ["100.64.0.2", "fd7a:115c:a1e0::2"],
        "AllowedIPs": ["100.64.0.2/32", "fd7a:115c:a1e0::2/128", "10.118.0.2/32"],
        "PrimaryRoutes": ["10.118.0.2/32"],
        "CurAddr": "",
        "Relay": "fra",
        "PeerRelay": "",
        "RxBytes": 10,
        "LastHandshake": "0001-01-01T00:00:00Z",
        "Online": True,
        "Active": False,
        **changes,
    }


def status(*peers: dict[str, Any], **changes: Any) -> bytes:
    return json.dumps(
        {
            "Version": "1.98.1",
            "BackendState": "Running",
            "Health": None,
            "TailscaleIPs": ["100.64.0.1"],
            "Self": {"ID": "n0", "HostName": "pi-1"},
            "Peer": {f"nodekey:{index}": entry for index, entry in enumerate(peers)},
            **changes,
        }
    ).encode()


def relay(*peers: dict[str, Any], **changes: Any) -> Relay | None:
    return parse_status(status(*peers, **changes), PEERS, BACKUP, WALL)[1].get("pi-2", TailscaleConnection()).relay


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, Relay.IDLE),
        ({"CurAddr": "198.51.100.7:41641", "Active": True}, Relay.DIRECT),
        ({"CurAddr": "[2001:db8::7]:41641", "Active": True}, Relay.DIRECT),
        ({"CurAddr": "10.9.0.2:41641"}, Relay.RIDING_BACKUP),
        ({"CurAddr": "[fd00:9::2]:41641"}, Relay.RIDING_BACKUP),
        ({"CurAddr": "not an endpoint"}, Relay.DIRECT),
        ({"PeerRelay": "198.51.100.9:7777:vni:5", "Active": True}, Relay.PEER_RELAY),
        ({"CurAddr": "198.51.100.7:41641", "PeerRelay": "198.51.100.9:7777:vni:5"}, Relay.DIRECT),
        ({"Active": True, "LastHandshake": JUST_NOW}, Relay.DERP),
        ({"Active": False, "LastHandshake": JUST_NOW}, Relay.IDLE),
        ({"Active": True}, Relay.IDLE),
        ({"Active": True, "LastHandshake": "2026-11-21T11:50:00Z"}, Relay.IDLE),
        ({"Active": True, "LastHandshake": "yesterday"}, Relay.IDLE),
    ],
)
def test_peer_connection_type_is_derived_from_tailscale_status(fields: dict[str, Any], expected: Relay) -> None:
    assert relay(peer(**fields)) is expected


@pytest.mark.parametrize(
    ("fields", "transport", "relayed_by"),
    [
        ({}, "", ""),
        ({"CurAddr": "10.9.0.2:41641"}, "", ""),
        ({"CurAddr": "192.168.1.7:41641"}, "lan", ""),
        ({"CurAddr": "[fe80::7%eth0]:41641"}, "lan", ""),
        ({"CurAddr": "[2001:db8:1::7]:41641"}, "lan", ""),
        ({"CurAddr": "[2001:db8:2::7]:41641"}, "direct", ""),
        ({"CurAddr": "198.51.100.7:41641"}, "direct", ""),
        ({"CurAddr": "100.72.0.7:41641"}, "direct", ""),
        ({"PeerRelay": "198.51.100.9:7777:vni:5"}, "relayed", "peer relay 198.51.100.9"),
        ({"PeerRelay": "[2001:db8::9]:7777:vni:5"}, "relayed", "peer relay 2001:db8::9"),
        ({"PeerRelay": "?"}, "relayed", "peer relay"),
        ({"Active": True, "LastHandshake": JUST_NOW}, "relayed", "DERP fra"),
        ({"Active": True, "LastHandshake": JUST_NOW, "Relay": ""}, "relayed", "DERP"),
    ],
)
def test_endpoint_of_a_peer_shows_how_it_is_reached_and_through_which_relay(
    fields: dict[str, Any], transport: str, relayed_by: str
) -> None:
    own_status = {"Addrs": ["198.51.100.6:41641", "[2001:db8:1::6]:41641", "rubbish"]}
    connection = parse_status(status(peer(**fields), Self=own_status), PEERS, BACKUP, WALL)[1]["pi-2"]
    assert (connection.transport, connection.relayed_by) == (transport, relayed_by)


def test_tailscale_connection_through_the_pod_network_does_not_count_as_direct() -> None:
    """vagus keeps Tailscale from using the pod network, so this endpoint will disappear.

    If it counted as direct, that would look like a fallback to DERP, which opens an incident and prevents a failback.
    """
    through_pods = status(peer(CurAddr="10.42.2.0:41641", Active=True, LastHandshake=JUST_NOW))
    assert parse_status(through_pods, PEERS, BACKUP, WALL, [ip_network("10.42.0.0/16")])[1]["pi-2"].relay is Relay.DERP


def test_peer_subnets_are_taken_from_its_allowed_ips() -> None:
    allowed = ["100.64.0.2/32", "10.118.0.2/32", "10.42.2.0/24", "0.0.0.0/0"]
    assert parse_status(status(peer(AllowedIPs=allowed)), PEERS, BACKUP, WALL)[1]["pi-2"].subnets == (
        ip_network("10.42.2.0/24"),
    )


def test_derp_peer_counts_as_idle_once_wireguard_session_expires() -> None:
    response = status(peer(Active=True, LastHandshake="2026-11-21T12:00:00Z"))
    assert parse_status(response, PEERS, (), WALL + SESSION_S - 1)[1]["pi-2"].relay is Relay.DERP
    assert parse_status(response, PEERS, (), WALL + SESSION_S + 1)[1]["pi-2"].relay is Relay.IDLE


DIRECT = {"CurAddr": "198.51.100.7:41641"}


@pytest.mark.parametrize(
    "routes",
    [
        {"AllowedIPs": ["10.118.0.2/32"], "PrimaryRoutes": None},
        {"AllowedIPs": None, "PrimaryRoutes": ["10.118.0.0/30"]},
        {"AllowedIPs": None, "PrimaryRoutes": None, "TailscaleIPs": ["10.118.0.2"]},
        {"AllowedIPs": ["rubbish", "10.118.0.0/999", "10.118.0.2/32"]},
    ],
)
def test_a_peer_is_found_by_its_service_address(routes: dict[str, Any]) -> None:
    other = peer(AllowedIPs=["10.118.0.0/16", "0.0.0.0/0", "::/0"], PrimaryRoutes=None)
    assert relay(other, peer(**routes, **DIRECT)) is Relay.DIRECT


def test_tailscale_peer_is_also_found_by_its_ipv6_service_address() -> None:
    assert relay(peer(AllowedIPs=["fd00:118::2/128"], PrimaryRoutes=None, **DIRECT)) is Relay.DIRECT
    assert relay(peer(AllowedIPs=["fd00:118::/32"], PrimaryRoutes=None, **DIRECT)) is Relay.DIRECT
    assert relay(peer(AllowedIPs=["100.64.0.2/32"], PrimaryRoutes=None, **DIRECT)) is None


def test_exit_node_is_not_mistaken_for_another_peer_because_of_its_default_route() -> None:
    assert relay(peer(AllowedIPs=["100.64.0.9/32", "0.0.0.0/0", "::/0"], PrimaryRoutes=["0.0.0.0/0"], **DIRECT)) is None


@pytest.mark.parametrize(("status", "used"), [({}, False), ({"ExitNodeStatus": {"ID": "n1", "Online": True}}, True)])
def test_use_of_an_exit_node_is_detected(status: dict[str, Any], used: bool) -> None:
    reported, _, _ = parse_status(json.dumps({"BackendState": "Running", **status}).encode(), {}, (), WALL)
    assert reported.exit_node is used


def test_logged_out_tailscale_reports_no_peer_connections() -> None:
    reported, relays, _ = parse_status(
        status(peer(**DIRECT), BackendState="NeedsLogin", Health=["You are logged out."]), PEERS, BACKUP, WALL
    )
    assert reported == Tailscale(backend_state="NeedsLogin", health=("You are logged out.",))
    assert relays == {}


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        ({"KeyExpiry": "2026-11-22T12:00:00Z"}, 86400.0),
        ({"KeyExpiry": "2026-11-21T12:00:00+01:00"}, -3600.0),
        ({"KeyExpiry": None}, None),
        ({}, None),
        (None, None),
        ({"KeyExpiry": "soon"}, None),
    ],
)
def test_key_expiry_is_reported_as_seconds_remaining(own: dict[str, Any] | None, expected: float | None) -> None:
    assert parse_status(status(Self=own), PEERS, BACKUP, WALL)[0].key_expires_s == expected


@pytest.mark.parametrize(
    ("response", "expected_error"),
    [
        (b"", "cannot parse"),
        (b"[]", "object"),
        (b"{}", "BackendState"),
        (b'{"BackendState": 7}', "BackendState"),
        (b'{"BackendState": "Running", "Peer": []}', "Peer"),
        (b"[" * 100_000, "cannot parse"),
        (b'"\xff\xfe"', "cannot parse"),
    ],
)
def test_malformed_tailscale_status_yields_a_readable_error(response: bytes, expected_error: str) -> None:
    reported, relays, _ = parse_status(response, PEERS, BACKUP, WALL)
    assert reported.backend_state == ""
    assert expected_error in reported.error
    assert relays == {}


# The same as the default alphabet, which Hypothesis takes seconds to compute.
CHARACTERS = st.characters(exclude_categories=["Cs"])
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(CHARACTERS, max_size=20) | st.just(JUST_NOW),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(CHARACTERS, max_size=10), inner, max_size=3),
    max_leaves=8,
)
FIELDS = st.sampled_from(sorted(peer())).flatmap(lambda name: st.fixed_dictionaries({name: JSON}))
TEXTS = st.text(CHARACTERS, max_size=2000)
ANSWERS = (
    st.binary(max_size=200)
    | JSON.map(lambda value: json.dumps(value).encode())
    | st.builds(lambda fields: status(peer(**fields)), FIELDS)
    | st.builds(lambda name, value: status(peer(), **{name: value}), st.sampled_from(["Self", "Peer", "Health"]), JSON)
    | st.builds(
        lambda text, routes: status(
            peer(AllowedIPs=routes, CurAddr=text, LastHandshake=text), BackendState="Running", Health=[text] * 50
        ),
        TEXTS,
        st.lists(TEXTS, max_size=3),
    )
    | st.builds(lambda when: status(Self={"KeyExpiry": when.isoformat() + "Z"}), st.datetimes())
)


@pytest.mark.slow
@given(response=ANSWERS)
def test_any_tailscale_response_yields_a_valid_report(response: bytes) -> None:
    reported, relays, _ = parse_status(response, PEERS, BACKUP, WALL)
    assert relays.keys() <= PEERS.keys()
    report = Report(v=1, node="pi-1", session="s", seq=1, boot_id="b", interval_s=2.0, tailscale=reported)
    assert decode(encode(report), Report) == report
