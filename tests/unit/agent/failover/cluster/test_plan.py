"""Tests how the agent learns the k3s pod subnets and plans host changes for them, without touching the host."""

from __future__ import annotations

import dataclasses
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from vagus_agent import config
from vagus_agent.failover.cluster import findings, plan
from vagus_agent.links.pods import pods
from vagus_agent.links.pods.pods import FlannelDevice, FlannelNetwork, SubnetOwner
from vagus_agent.links.pods.proof import PING_INTERVAL_S, PingState
from vagus_agent.overlay.chains import FORWARD, INPUT
from vagus_protocol import messages

A, B, C = (ip_address(f"100.64.0.{number}") for number in (1, 2, 3))
OWN_SUBNET, SUBNET_B, SUBNET_C = (ip_network(f"10.42.{number}.0/24") for number in (1, 2, 3))
ROUTED = FlannelNetwork(ip_network("10.42.0.0/16"), OWN_SUBNET)
VXLAN = dataclasses.replace(
    ROUTED, device=FlannelDevice("flannel.1", "vxlan", {B: SUBNET_B, C: SUBNET_C}, A, "tailscale0")
)
CONFIG = config.Config(
    fleet="home",
    node="a",
    addresses=(A,),
    paths=(
        config.PathConfig(name="overlay", interface="tailscale0"),
        config.PathConfig(name="backup", interface="wg0"),
    ),
    peers=(config.Peer(name="b", addresses=(B,)), config.Peer(name="c", addresses=(C,))),
    mqtt=config.MqttConfig(brokers=()),
    keys_file="",
    tailscale=config.TailscaleConfig(),
    cluster=plan.ALL_ENABLED,
)
CHAINS = (INPUT, FORWARD)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.1.1/24\nFLANNEL_IPMASQ=true\n", [ROUTED]),
        (
            "FLANNEL_NETWORK=10.9.0.0/16,10.42.0.0/16\r\nFLANNEL_SUBNET=10.42.1.1/24",
            [dataclasses.replace(ROUTED, masquerades=False)],
        ),
        ("FLANNEL_NETWORK=0.0.0.0/0\nFLANNEL_SUBNET=10.42.1.1/24", []),
        ("FLANNEL_NETWORK=fd42::/16\nFLANNEL_SUBNET=10.42.1.1/24", []),
        ("FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.1.1", []),
        ("FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUB", []),
        ("\0\0\0", []),
    ],
)
def test_flannel_subnet_file_is_parsed_and_invalid_content_ignored(text: str, expected: list[FlannelNetwork]) -> None:
    assert list(pods.parse(text)) == expected


def learn_owners(owners: pods.SubnetOwners, network: FlannelNetwork, **advertised: list) -> dict:
    return {
        subnet: owner.peer for subnet, owner in pods.update_owners(owners, [network], CONFIG.peers, advertised).items()
    }


def test_tailscale_routes_that_are_not_pod_subnets_of_peers_are_ignored() -> None:
    others = [ip_network(text) for text in ("192.168.1.0/24", "10.42.0.0/16", "10.42.3.0/25", "fd42::/64")]
    assert learn_owners({}, ROUTED, b=[SUBNET_B, *others], c=[OWN_SUBNET], stranger=[SUBNET_C]) == {SUBNET_B: "b"}


def test_agent_remembers_which_peer_owns_a_pod_subnet_until_routes_show_a_change() -> None:
    owners = {SUBNET_B: SubnetOwner("b", "tailscale")}
    assert learn_owners(owners, ROUTED) == {SUBNET_B: "b"}
    assert learn_owners(owners, ROUTED, c=[SUBNET_B]) == {SUBNET_B: "c"}
    assert learn_owners(owners, ROUTED, b=[SUBNET_C]) == {SUBNET_C: "b"}
    assert pods.update_owners(owners, [], CONFIG.peers, {}) == owners
    assert pods.update_owners(owners, [], CONFIG.peers[1:], {}) == {}


def test_pod_subnets_are_not_forgotten_when_flannel_lists_none_at_all() -> None:
    owners = pods.update_owners({}, [VXLAN], CONFIG.peers, {})
    assert learn_owners(owners, dataclasses.replace(VXLAN, device=dataclasses.replace(VXLAN.device, remotes={}))) == {
        SUBNET_B: "b",
        SUBNET_C: "c",
    }
    assert learn_owners(
        owners, dataclasses.replace(VXLAN, device=dataclasses.replace(VXLAN.device, remotes={B: SUBNET_B}))
    ) == {SUBNET_B: "b"}
    # Subnets that were learned from flannel must not be taken for Tailscale routes when flannel's device is gone.
    assert pods.routed_by_tailscale([ROUTED], pods.update_owners(owners, [ROUTED], CONFIG.peers, {})) == {}


def test_pod_subnets_that_belong_to_no_peer_are_listed_as_other_subnets() -> None:
    assert pods.other_subnets(VXLAN, pods.update_owners({}, [VXLAN], CONFIG.peers[:1], {})) == [SUBNET_C]
    assert pods.other_subnets(ROUTED, {}) == []


def test_pod_subnet_is_added_to_its_peers_prefixes_only_once() -> None:
    manual = replace(CONFIG, peers=(replace(CONFIG.peers[0], prefixes=(SUBNET_B,)), CONFIG.peers[1]))
    for start in (CONFIG, manual):
        assert [peer.prefixes for peer in pods.add_pod_prefixes(start, {SUBNET_B: "b", SUBNET_C: "c"}).peers] == [
            (SUBNET_B,),
            (SUBNET_C,),
        ]


@pytest.mark.parametrize(
    "settings",
    [replace(CONFIG, cluster=config.ClusterConfig()), replace(CONFIG, steering=config.SteeringConfig(enabled=False))],
)
def test_host_is_not_changed_for_pods_unless_the_settings_ask_for_it(settings: config.Config) -> None:
    assert plan.wanted_changes(settings, plan.effective_settings(settings), [VXLAN], CHAINS) == plan.HostChanges()
    assert pods.add_pod_prefixes(settings, {SUBNET_B: "b"}) == settings


def test_firewall_exceptions_are_added_only_to_chains_that_drop_traffic() -> None:
    def chains(settings: config.Config, has_pods: bool, dropping: tuple[str, ...]) -> list[tuple[str, str]]:
        return sorted(plan.admissions(settings, plan.ALL_ENABLED, has_pods, dropping))

    assert chains(CONFIG, True, CHAINS) == [(FORWARD, "wg0"), (INPUT, "wg0")]
    assert chains(CONFIG, False, CHAINS) == [(INPUT, "wg0")]
    assert chains(CONFIG, True, ()) == []
    assert chains(replace(CONFIG, addresses=(ip_address("10.99.0.1"),)), True, CHAINS) == []


def test_snat_rules_exclude_the_lan_behind_a_peer() -> None:
    peer = replace(CONFIG.peers[0], prefixes=(ip_network("192.168.30.0/24"), SUBNET_B))
    rules = plan.snat_rules(replace(CONFIG, peers=(peer,)), plan.ALL_ENABLED, [ROUTED])
    assert [rule.network for rule in rules if rule.match == "to"] == [ip_network(B), SUBNET_B]


def test_each_pod_network_risk_disappears_once_its_fix_is_applied() -> None:
    owners = {SUBNET_B: SubnetOwner("b", "tailscale")}
    assert [*plan.find_risks(CONFIG, VXLAN, {}, plan.HostChanges())] == [
        "vxlan-bound",
        "pods-masqueraded",
        "tailscale-in-pods",
    ]
    assert [*plan.find_risks(CONFIG, ROUTED, owners, plan.HostChanges())] == ["pods-masqueraded", "pods-not-routed"]
    for settings, network in (
        (CONFIG, dataclasses.replace(VXLAN, device=dataclasses.replace(VXLAN.device, lower="lo"))),
        (pods.add_pod_prefixes(CONFIG, {SUBNET_B: "b"}), ROUTED),
    ):
        assert [
            *plan.find_risks(settings, network, owners, plan.wanted_changes(settings, plan.ALL_ENABLED, [network], ()))
        ] == []


def test_agent_only_warns_if_flannel_uses_an_address_that_vagus_does_not_move() -> None:
    network = dataclasses.replace(
        VXLAN, device=dataclasses.replace(VXLAN.device, local=ip_address("192.168.1.5"), lower="eth0")
    )
    wanted = plan.wanted_changes(CONFIG, plan.ALL_ENABLED, [network], ())
    assert not wanted.rebound
    assert [*plan.find_risks(CONFIG, network, {}, wanted)] == ["pods-not-steered"]


def test_doctor_suggests_the_setting_that_fixes_a_pod_network_problem() -> None:
    lost = messages.PodLink(peer="b", subnet=str(SUBNET_B), state="no-route")
    network = messages.PodNetwork(
        network="10.42.0.0/16", subnet="", backend="vxlan", risks=("vxlan-bound",), links=(lost,)
    )
    bound, no_route = findings.find_problems(replace(CONFIG, cluster=config.ClusterConfig()), network)
    assert "rebind_vxlan = true" in bound.remedy
    assert (no_route.code, "restart k3s" in no_route.remedy) == ("pods-no-route", True)


def proof_states(
    proof: PingState, start: int, seconds: int, *, answers: bool = False, routed: bool = True
) -> list[str]:
    """Simulate pinging a peer's pod subnet for `seconds`, and return the states that it goes through, in order."""
    seen = []
    for now in range(start, start + seconds):
        if proof.is_due("overlay", now):
            proof.record_attempt("overlay", now, routed=routed)
            if answers:
                proof.record_reply(now)
        seen.append(proof.state)
    return list(dict.fromkeys(seen))


def test_pod_subnet_counts_as_down_only_if_it_has_answered_a_ping_before() -> None:
    proof = PingState()
    assert proof_states(proof, 0, 100) == ["unknown"]
    assert proof_states(proof, 100, 40, answers=True)[-1] == "up"
    assert proof_states(proof, 140, 45) == ["up", "down"]
    assert proof_states(proof, 185, 6, answers=True)[-1] == "up"
    assert proof_states(proof, 191, 45, routed=False) == ["up", "no-route"]


def test_pod_subnet_is_pinged_again_right_after_a_move() -> None:
    proof = PingState()
    proof_states(proof, 0, 1, answers=True)
    assert not proof.is_due("overlay", PING_INTERVAL_S - 1)
    assert proof.is_due("backup", 1)
