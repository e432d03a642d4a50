"""Tests which subnet routes fail over, and that the agent names whatever else depends on Tailscale."""

from __future__ import annotations

from dataclasses import replace as replace_fields
from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from support.access_samples import PI, VPS, settings
from vagus_agent.config import RosterConfig, TailscaleConfig
from vagus_agent.failover.unprotected import tailnet
from vagus_agent.names.hosts import HostsContent
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.uplink import subnets

LAN = "192.168.30.0/24"
CONFIG = settings(roster=RosterConfig(networks=()))
SELF = ListedDevice(id="pi", addresses=(PI[4],), is_self=True, own_routes=(f"{PI[4]}/32",))
ROUTER = ListedDevice(id="vps", addresses=(VPS[4],), routes=(LAN, "0.0.0.0/0"), online=True, dns_name="vps.x.ts.net")
SERVICES = TailscaleServices(accepts_routes=True, translates_subnets=True)
SAFE = subnets.SubnetEvidence(SERVICES, (SELF, ROUTER), {"vps": [LAN, "0.0.0.0/0", "10.5.0.0/16", "nonsense"]})


def read_empty_hosts(_names):
    return HostsContent()


def outcome(evidence, config=CONFIG):
    """Return the subnets that fail over, and those that the agent warns of."""
    config = subnets.add_prefixes(config, subnets.choose(config, evidence, {}))
    findings = tailnet.findings(config, evidence.services, evidence.devices, (), read_empty_hosts)
    return [*map(str, config.peers[0].prefixes)], [*{network for each in findings for network in each.networks}]


def test_offered_route_fails_over_only_if_tailscale_confirms_it():
    assert outcome(SAFE) == ([LAN], [])
    assert outcome(SAFE._replace(services=TailscaleServices())) == ([], [])


@pytest.mark.parametrize(
    "change",
    [
        {"offers": {}},
        {"local_networks": [ip_network(LAN)]},
        {"devices": (SELF, ROUTER, ListedDevice(id="second", routes=(LAN,)))},
        {"devices": (replace(SELF, own_routes=("192.168.1.0/24",)), ROUTER)},
    ],
    ids=["router uses NAT", "node is in the LAN", "two routers", "node routes its own LAN with NAT"],
)
def test_route_that_cannot_move_safely_is_named(change):
    assert outcome(SAFE._replace(**change)) == ([], [LAN])


def test_no_route_moves_on_a_node_that_ignores_the_access_rules():
    assert outcome(SAFE, replace(CONFIG, tailscale=TailscaleConfig(enforce_access=False))) == ([], [LAN])


@pytest.mark.parametrize("online", [True, False])
def test_route_that_tailscale_drops_is_kept_only_while_its_router_is_offline(online):
    evidence = SAFE._replace(devices=(SELF, replace(ROUTER, routes=(), online=online)))
    assert subnets.choose(CONFIG, evidence, {LAN: "vps"}) == ({} if online else {LAN: "vps"})


@pytest.mark.parametrize(
    ("answer", "was_adopted", "is_adopted"),
    [
        (None, False, False),
        (True, False, True),
        (False, False, False),
        (False, True, False),
        (None, True, True),
    ],
    ids=["no answer yet", "forwarded", "dropped", "given back", "restart during an outage"],
)
def test_route_is_adopted_only_while_its_router_forwards_it(answer, was_adopted, is_adopted):
    own, wanted = {"192.168.1.0/24": "pi"}, {LAN: "vps"}
    routers = subnets.forwarded("pi", own | wanted, wanted if was_adopted else {}, lambda *_: answer)
    assert routers == (own | wanted if is_adopted else own)


@pytest.mark.parametrize(("exit_node", "peer"), [("vps", "vps"), (VPS[4], "vps"), ("other", "")])
def test_findings_name_the_peer_that_is_the_router_or_exit_node(exit_node, peer):
    devices = (SELF, ROUTER, ListedDevice(id="other", routes=("10.9.0.0/16",)))
    findings = tailnet.findings(CONFIG, replace_fields(SERVICES, exit_node=exit_node), devices, (), read_empty_hosts)
    assert [(each.code, each.peer, each.networks) for each in findings] == [
        ("exit-node", peer, ()),
        ("subnet-route", "", ("10.9.0.0/16",)),
        ("subnet-route", "vps", (LAN,)),
    ]


@pytest.mark.parametrize("nat", [True, False])
def test_router_offers_its_lan_only_without_nat(nat):
    devices = (replace(SELF, own_routes=(*SELF.own_routes, LAN)),)
    evidence = subnets.SubnetEvidence(replace_fields(SERVICES, translates_subnets=nat), devices, {})
    assert subnets.choose(CONFIG, evidence, {}) == ({} if nat else {LAN: "pi"})
