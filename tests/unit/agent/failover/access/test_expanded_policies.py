"""Tests access rules whose sources are lists of existing addresses and routes, as real control servers send them."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from support.access_samples import PI, VPS, VPS_BACKUP, VPS_PEER, filter_rule, policy, settings
from vagus_agent.config import PeerTunnel
from vagus_agent.failover.access.plan import plan_access
from vagus_agent.overlay.former_addresses import refused_peers, with_former_addresses
from vagus_agent.overlay.policy import TCP, DeviceIdentity, TailnetDevice

WILDCARD = ["100.64.0.0-100.115.91.255", "100.115.94.0-100.127.255.255", "fd7a:115c:a1e0::/48"]
LAN, NEW, SERVICE = "192.168.30.0/24", "100.64.0.9", "10.99.0.1"


def with_peer(**changes):
    return settings(peers=(replace(VPS_PEER, tunnels={"backup": PeerTunnel(key="")}, **changes),))


@pytest.mark.parametrize("part", [[], ["192.168.30.0/25"]])
def test_rule_for_members_does_not_admit_the_lan_behind_a_member(part):
    config = with_peer(prefixes=(ip_network(LAN),))
    plan = plan_access(config, policy(filter_rule([*VPS.values(), *part])))
    assert [str(source) for source, _ in plan.sources if source.num_addresses > 1] == part
    assert plan_access(config, policy(filter_rule([*WILDCARD, LAN]))) is None


def test_default_policy_admits_a_service_address_whose_route_was_withdrawn():
    config = with_peer(addresses=(ip_address(SERVICE),))
    assert plan_access(config, with_former_addresses(config, policy(filter_rule(WILDCARD)), (), {})) is None


@pytest.mark.parametrize("route", [f"{SERVICE}/32", "10.99.0.0/24"])
def test_address_that_tailscale_carries_and_refuses_stays_refused(route):
    rules = policy(filter_rule(WILDCARD), devices=(TailnetDevice(tuple(VPS.values()), (route,)),))
    assert with_former_addresses(with_peer(addresses=(ip_address(SERVICE),)), rules, (), {}) == rules


def test_node_that_has_withdrawn_its_own_address_is_still_reached_there():
    plan = plan_access(settings(addresses=(ip_address("10.99.0.2"),)), policy(filter_rule(WILDCARD, first=22)))
    assert ip_network("10.99.0.2") in {grant.destination for grant in dict(plan.sources)[ip_network(VPS[4])]}


@pytest.mark.parametrize(
    ("login", "host_name", "endpoints", "admitted"),
    [
        ("new", "vps", (), True),
        ("new", "other", (VPS_BACKUP[4],), True),
        ("", "vps", (VPS_BACKUP[4],), True),
        ("new", "laptop", (), False),
        ("old", "vps", (), False),
        ("old", "container", (VPS_BACKUP[4],), False),
    ],
)
def test_old_address_gets_the_rights_of_a_new_login_only_on_two_signs(login, host_name, endpoints, admitted):
    config, rules = with_peer(), policy(filter_rule([NEW], first=22), devices=(TailnetDevice((NEW,)),))
    result = with_former_addresses(config, rules, [DeviceIdentity("new", host_name, (NEW,), endpoints)], {"vps": login})
    assert [result.admits(ip_address(VPS[4]), ip_address(PI[4]), TCP, port) for port in (22, 80)] == [admitted, False]
    assert [*refused_peers(config, result)] == ["vps"] * (not admitted)
