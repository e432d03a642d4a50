"""Tests which of a peer's addresses and networks an agent refuses, given the devices in the tailnet."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from vagus_agent.config import Config, MqttConfig, Peer, PeerTunnel
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.uplink import claims
from vagus_agent.uplink.claims import Claim
from vagus_protocol.messages import Member, RefusedClaim, Roster


def device(number: int, name: str, **changes) -> ListedDevice:
    addresses = (f"100.64.0.{number}", f"fd7a:115c:a1e0::{number}")
    return replace(ListedDevice(id=f"n{number}", name=name, os="linux", addresses=addresses, online=True), **changes)


SELF, PI, LAPTOP = device(1, "vps", is_self=True), device(2, "raspberrypi"), device(3, "laptop")
OFFLINE_PI = replace(PI, online=False)
# The Pi's machine after it logged in as a new device, and a machine that replaces it.
PI_AGAIN, NEW_PI = device(4, "raspberrypi"), device(5, "pi5")
TAILNET = (SELF, PI, LAPTOP)


def claim(*addresses: str, login: ListedDevice | None = None, assigned=False, pods=(), prefixes=(), **peer) -> Claim:
    """Return a claim by the node berlin, which announces `login` as its device."""
    networks = tuple(map(ip_network, (*prefixes, *pods)))
    return Claim(
        Peer(name="berlin", addresses=tuple(map(ip_address, addresses)), prefixes=networks, **peer),
        claims.login_of(login) if login is not None else None,
        assigned,
        frozenset(map(ip_network, pods)),
    )


def refused(*steps: tuple[Claim, tuple[ListedDevice, ...]]) -> list[tuple[str, str, str]]:
    """Judge each claim against its tailnet in turn. Only the last claim may be refused; return its refusals."""
    result = claims.ClaimJudgement((), {})
    for current, devices in steps:
        assert result.refused == ()
        result = claims.judge([current], devices, result.bindings)
        assert claims.judge([current], devices, result.bindings) == result, "the decision is stable"
    return [(each.code, each.network, each.owner) for each in result.refused]


def routing(router: ListedDevice, *routes: str) -> ListedDevice:
    return replace(router, routes=routes)


HONEST = claim(*PI.addresses, login=PI), TAILNET
RELEASE_0_4 = claim(*PI.addresses), TAILNET
IN_FILE = claim(*PI.addresses, assigned=True), TAILNET
ROUTED = claim("10.99.0.2", login=PI), (SELF, routing(PI, "10.99.0.2/32"), LAPTOP)
TUNNEL = {"backup": PeerTunnel(key="k")}
# The Pi was deleted from the tailnet, and the laptop got its addresses.
REUSED = (SELF, replace(LAPTOP, addresses=PI.addresses))

FALSE_CLAIMS = {
    "ipv4": ("100.64.0.3", [(claim("100.64.0.3", login=PI), TAILNET)]),
    "ipv6": ("fd7a:115c:a1e0::3", [(claim("100.64.0.2", "fd7a:115c:a1e0::3", login=PI), TAILNET)]),
    "offline laptop": ("100.64.0.3", [(claim("100.64.0.3", login=PI), (SELF, PI, replace(LAPTOP, online=False)))]),
    "claimant is hidden": ("100.64.0.3", [(claim("100.64.0.3", login=PI), (SELF, LAPTOP))]),
    "tunnel address": (
        "100.64.0.3",
        [(claim("100.64.0.2", login=PI, via={"backup": (ip_address("100.64.0.3"),)}, tunnels=TUNNEL), TAILNET)],
    ),
    "routed tunnel address": (
        "10.88.0.2",
        [
            (
                claim("100.64.0.2", login=PI, via={"backup": (ip_address("10.88.0.2"),)}, tunnels=TUNNEL),
                (SELF, PI, routing(LAPTOP, "10.88.0.2/32")),
            )
        ],
    ),
    "routed address": ("10.99.0.3", [(claim("10.99.0.3", login=PI), (SELF, PI, routing(LAPTOP, "10.99.0.3/32")))]),
    "claims to be the laptop": ("100.64.0.3", [HONEST, (claim("100.64.0.3", login=LAPTOP), TAILNET)]),
    "claims to be a new login of the laptop": (
        "100.64.0.3",
        [HONEST, (claim("100.64.0.3", login=device(9, "laptop")), TAILNET)],
    ),
    "stops naming its device": ("100.64.0.3", [HONEST, (claim("100.64.0.3"), TAILNET)]),
    "no agent runs on a Mac": (
        "100.64.0.3",
        [(claim("100.64.0.3", login=LAPTOP, assigned=True), (SELF, PI, replace(LAPTOP, os="macos")))],
    ),
    "release 0.4": ("100.64.0.3", [RELEASE_0_4, (claim("100.64.0.3"), TAILNET)]),
    "release 0.4, two devices": (
        "100.64.0.3",
        [(claim("100.64.0.3", PI.addresses[1]), (SELF, replace(PI, name="berlin"), LAPTOP))],
    ),
    "made under release 0.4": (
        "100.64.0.3",
        [(claim("100.64.0.3"), TAILNET), (claim("100.64.0.3", login=PI), TAILNET)],
    ),
    "laptop joins later": (
        "100.64.0.3",
        [(claim("100.64.0.3", login=PI), (SELF, PI)), (claim("100.64.0.3", login=PI), TAILNET)],
    ),
    "address is reused": ("100.64.0.2", [HONEST, (HONEST[0], REUSED)]),
    "address from the file is reused": ("100.64.0.2", [IN_FILE, (IN_FILE[0], (SELF, LAPTOP)), (IN_FILE[0], REUSED)]),
}


@pytest.mark.parametrize("case", FALSE_CLAIMS)
def test_address_of_another_device_is_refused(case: str) -> None:
    address, steps = FALSE_CLAIMS[case]
    assert refused(*steps) == [("address", address, "laptop")]


def test_own_tailscale_address_of_the_receiver_is_refused() -> None:
    assert refused((claim("100.64.0.1", login=SELF, assigned=True), TAILNET)) == [("address", "100.64.0.1", "vps")]


def test_device_with_the_same_host_name_counts_as_an_earlier_login_only_while_it_is_offline() -> None:
    wrong = claim("100.64.0.4", login=PI)
    steps = (wrong, (SELF, PI, replace(PI_AGAIN, online=False))), (wrong, (SELF, PI, PI_AGAIN))
    assert refused(*steps) == [("address", "100.64.0.4", "raspberrypi")]


TRUE_CLAIMS = {
    "host name differs": [HONEST],
    "release 0.4": [RELEASE_0_4, HONEST],
    "settings file": [IN_FILE],
    "no Tailscale": [(HONEST[0], ())],
    "not listed yet, or hidden by a policy": [(HONEST[0], (SELF, LAPTOP)), HONEST, (HONEST[0], (SELF, LAPTOP))],
    "renamed": [IN_FILE, (IN_FILE[0], (SELF, replace(PI, name="kitchen")))],
    "new login, old address": [HONEST, (claim(*PI.addresses, login=NEW_PI), (SELF, PI, NEW_PI))],
    "new login, old address, new receiver": [(claim(*PI.addresses, login=PI_AGAIN), (SELF, OFFLINE_PI, PI_AGAIN))],
    "new login, new address": [HONEST, (claim(*NEW_PI.addresses, login=NEW_PI), (SELF, OFFLINE_PI, NEW_PI))],
    "new login, old one still shown online": [
        HONEST,
        (claim(*PI_AGAIN.addresses, login=PI_AGAIN), (SELF, PI, PI_AGAIN)),
    ],
    "new login of release 0.4": [RELEASE_0_4, (claim(*NEW_PI.addresses), (SELF, OFFLINE_PI, NEW_PI))],
    "address moved to the new login": [IN_FILE, (IN_FILE[0], (SELF, replace(PI_AGAIN, addresses=PI.addresses)))],
    "address moved before the card": [HONEST, (HONEST[0], (SELF, replace(PI_AGAIN, addresses=PI.addresses)))],
    "joined again on another machine": [
        HONEST,
        (claim(*NEW_PI.addresses, login=NEW_PI, assigned=True), (SELF, PI, NEW_PI)),
    ],
    "inventory names another machine": [IN_FILE, (claim(*NEW_PI.addresses, assigned=True), (SELF, PI, NEW_PI))],
    "device has the node's name": [HONEST, (claim("100.64.0.7"), (SELF, PI, device(7, "berlin")))],
    "advertised route": [ROUTED],
    "route is not approved yet": [(ROUTED[0], (SELF, PI, routing(LAPTOP, "10.0.0.0/8", "0.0.0.0/0")))],
    "route still leads to the replaced machine": [ROUTED, (claim("10.99.0.2", login=NEW_PI), (*ROUTED[1], NEW_PI))],
    "route moves to a new machine": [
        (claim("10.99.0.2", assigned=True), ROUTED[1]),
        (claim("10.99.0.2", assigned=True), (SELF, PI, routing(NEW_PI, "10.99.0.2/32"))),
    ],
    "subnet router for the LAN address": [
        (
            claim("100.64.0.2", login=PI, via={"lan": (ip_address("192.168.1.2"),)}),
            (SELF, PI, routing(LAPTOP, "192.168.1.2/32")),
        )
    ],
    "second subnet router for a prefix": [
        (claim("100.64.0.2", assigned=True, prefixes=["192.168.1.0/24"]), (SELF, PI, routing(LAPTOP, "192.168.1.0/24")))
    ],
    "prefix around its own address": [(claim("100.64.0.2", assigned=True, prefixes=["100.64.0.2/32"]), TAILNET)],
    "pod subnet": [
        (claim("100.64.0.2", login=PI, pods=["10.42.1.0/24"]), devices)
        for devices in (
            (SELF, routing(PI, "10.42.1.0/24"), routing(LAPTOP, "10.42.0.0/16")),
            TAILNET,
            (SELF, OFFLINE_PI, routing(PI_AGAIN, "10.42.1.0/24")),
        )
    ],
}


@pytest.mark.parametrize("case", TRUE_CLAIMS)
def test_legitimate_node_is_accepted(case: str) -> None:
    assert refused(*TRUE_CLAIMS[case]) == []


@pytest.mark.parametrize("kind", ["prefixes", "pods"])
@pytest.mark.parametrize(
    ("network", "owner"), [("100.64.0.2/31", "laptop"), ("fd7a:115c:a1e0::2/127", "laptop"), ("100.64.0.0/31", "vps")]
)
def test_network_that_contains_the_address_of_another_device_is_refused(kind: str, network: str, owner: str) -> None:
    assert refused((claim("100.64.0.2", login=PI, **{kind: [network]}), TAILNET)) == [("prefix", network, owner)]


def test_remembered_pod_subnet_is_refused_once_tailscale_routes_it_to_another_device() -> None:
    step = claim("100.64.0.2", login=PI, pods=["10.42.1.0/24"]), (SELF, PI, routing(LAPTOP, "10.42.1.0/24"))
    assert refused(step) == [("pod-subnet", "10.42.1.0/24", "laptop")]


def test_refused_address_removes_the_peer_but_refused_prefix_removes_only_the_prefix() -> None:
    berlin = claim("100.64.0.2", prefixes=["100.64.0.2/31", "192.168.1.0/24"]).peer
    peers = (berlin, replace(berlin, name="tokyo"))
    config = Config(
        fleet="f", node="vps", addresses=(), paths=(), mqtt=MqttConfig(brokers=()), keys_file="", peers=peers
    )
    refusals = [
        RefusedClaim(peer="berlin", code="prefix", network="100.64.0.2/31"),
        RefusedClaim(peer="tokyo", code="address", network="100.64.0.2"),
    ]
    assert claims.without_refused(config, refusals).peers == (replace(berlin, prefixes=berlin.prefixes[1:]),)


def test_addresses_count_as_assigned_if_they_are_in_the_file_or_were_recorded_at_joining() -> None:
    in_file = replace(claim("10.99.0.1", prefixes=["192.168.1.0/24"]).peer, name="a")
    pods = ip_network("10.42.1.0/24")
    peers = [replace(in_file, prefixes=(*in_file.prefixes, pods)), *(Peer(name=name, addresses=()) for name in "bc")]
    login = claims.login_of(PI)
    members = tuple(Member(name=name, addresses=(), paths={}, tailscale=login) for name in "abc")
    roster = Roster(v=1, fleet="f", node="vps", epoch=1, generation=1, members=members, joined=("b",))
    assert [each[1:] for each in claims.collect([in_file], peers, roster)] == [
        (None, True, {pods}),
        (login, True, set()),
        (login, False, set()),
    ]
