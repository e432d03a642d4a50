"""Tests which packets the backup admits. tests/lab/test_access.py compares the result with real Tailscale."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from support.access_samples import PI, PI_BACKUP, VPS, VPS_BACKUP, VPS_PEER, filter_rule, policy, settings
from vagus_agent.config import BrokerConfig, MqttConfig, Peer, TailscaleConfig
from vagus_agent.failover.access.plan import plan_access
from vagus_agent.overlay.access_state import access_state
from vagus_agent.overlay.policy import ICMP, TCP, UDP, TailnetDevice

GRE = 47
SSH = policy(filter_rule([VPS[4]], PI[4], 22))
DEFAULT_POLICIES = [
    policy(filter_rule()),
    policy(filter_rule(["100.64.0.0-100.115.91.255", "100.115.94.0-100.127.255.255", "fd7a:115c:a1e0::/48"])),
    policy(filter_rule(["0.0.0.0/0"], "0.0.0.0/0"), filter_rule(["::/0"], "::/0")),
]


def admits(plan, source, destination, protocol=TCP, port=22):
    grants = [grant for network, own in plan.sources if ip_address(source) in network for grant in own]
    return any(
        ip_address(destination) in grant.destination and protocol == grant.protocol and first <= port <= last
        for grant in (*plan.own_ports, *grants)
        for first, last in grant.ports
    )


@pytest.mark.parametrize("rules", DEFAULT_POLICIES)
def test_default_policy_needs_no_filter(rules):
    assert plan_access(settings(), rules) is None
    assert access_state(settings(tailscale=TailscaleConfig()), rules) == "unrestricted"


def test_node_that_the_policy_hides_gets_nothing_although_all_others_get_everything():
    hidden = Peer(name="guest", addresses=(ip_address("100.64.0.9"),), via={"backup": (ip_address("10.77.0.9"),)})
    plan = plan_access(settings(peers=(VPS_PEER, hidden)), policy(filter_rule(VPS.values())))
    assert admits(plan, VPS_BACKUP[4], PI[4])
    assert not admits(plan, "100.64.0.9", PI[4])
    assert not admits(plan, "10.77.0.9", PI_BACKUP[4])


def test_full_access_to_the_node_does_not_open_the_networks_behind_it():
    rules = policy(*(filter_rule(target=address) for address in PI.values()))
    assert access_state(settings(), rules) == "unrestricted"
    assert not any(ip_address("192.168.1.5") in network for network in plan_access(settings(), rules).local)


@pytest.mark.parametrize(
    ("changes", "rules", "state"),
    [
        ({}, SSH, "enforced"),
        ({"tailscale": TailscaleConfig()}, SSH, "enforced"),
        ({}, None, "no-rules"),
        ({}, policy(filter_rule(), shields_up=True), "enforced"),
        ({}, policy(filter_rule(protocols=[TCP])), "enforced"),
        ({"tailscale": TailscaleConfig(enforce_access=False)}, SSH, "not-enforced"),
        ({"tailscale": TailscaleConfig(enforce_access=False)}, None, "unknown"),
        ({"paths": tuple(replace(path, tunnel=None) for path in settings().paths)}, SSH, "unmanaged"),
    ],
)
def test_state_and_filter_follow_the_settings_and_the_policy(changes, rules, state):
    config = settings(**changes)
    assert access_state(config, rules) == state
    assert (plan_access(config, rules) is not None) == (state in ("enforced", "no-rules"))


def test_backup_address_has_the_rights_of_its_own_ip_version_only():
    plan = plan_access(settings(), SSH)
    assert admits(plan, VPS_BACKUP[4], PI_BACKUP[4])
    assert not admits(plan, VPS_BACKUP[6], PI_BACKUP[6])


def test_backup_address_stands_for_the_tailscale_address_in_a_fleet_with_service_addresses():
    peer = replace(VPS_PEER, addresses=(ip_address("10.118.0.1"),))
    config = settings(addresses=(ip_address("10.118.0.2"),), peers=(peer,))
    rules = replace(SSH, routes=("10.118.0.2/32",), devices=(TailnetDevice((VPS[4],), ("10.118.0.1/32",)),))
    plan = plan_access(config, rules)
    assert admits(plan, VPS_BACKUP[4], PI_BACKUP[4])
    assert not admits(plan, "10.118.0.1", "10.118.0.2")


def test_rule_for_part_of_a_forwarded_network_opens_only_that_part():
    config = settings(peers=(replace(VPS_PEER, prefixes=(ip_network("10.1.0.0/24"),)),))
    plan = plan_access(config, policy(filter_rule(["10.1.0.0/30"], "10.2.0.0/16", 22), routes=("10.2.0.0/24",)))
    assert admits(plan, "10.1.0.1", "10.2.0.1")
    for source, destination in (("10.1.0.5", "10.2.0.1"), ("10.1.0.1", "10.2.1.1"), (VPS_BACKUP[4], "10.2.0.1")):
        assert not admits(plan, source, destination)


def test_any_rule_allows_ping_but_other_protocols_need_a_rule_for_all_ports():
    assert admits(plan_access(settings(), SSH), VPS[4], PI[4], ICMP)
    for port, expected in ((22, False), (0, True)):
        plan = plan_access(settings(), policy(filter_rule(first=port, protocols=[GRE])))
        assert admits(plan, VPS[4], PI[4], GRE) == expected


def test_quarantined_device_gets_nothing():
    rules = policy(filter_rule(), devices=(TailnetDevice(tuple(VPS.values()), quarantined=True),))
    assert plan_access(settings(), rules).sources == ()


@pytest.mark.parametrize(("broker", "is_open"), [("127.0.0.1", True), (PI_BACKUP[4], True), ("vps.example", False)])
def test_broker_ports_are_open_only_at_the_backup_address_of_the_node_that_runs_it(broker, is_open):
    plan = plan_access(settings(mqtt=MqttConfig(brokers=(BrokerConfig(host=broker, port=8883),))), None)
    for port in (8883, 8119):
        assert admits(plan, VPS_BACKUP[4], PI_BACKUP[4], TCP, port) == is_open
        assert not admits(plan, VPS[4], PI[4], TCP, port)
    assert admits(plan, VPS[4], PI[4], UDP, 5180)
    assert admits(plan, "240.0.0.3", PI_BACKUP[4], UDP, 52002)
