"""Tests route steering alongside a full-tunnel VPN on a real kernel."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from contract.netns import Netns
from vagus_agent import config
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.diagnostics import facts
from vagus_agent.diagnostics.checks.table import find_for_link
from vagus_agent.diagnostics.model import AgentStatus
from vagus_agent.failover.routing.steering import Steering, SteeringOutcome

# The rule commands that wg-quick runs.
UP = ("rule add not fwmark 51820 table 51820", "rule add table main suppress_prefixlength 0")
DOWN = ("rule del table 51820", "rule del table main suppress_prefixlength 0")
PEER = config.Peer(name="tokyo", addresses=(ip_address("10.99.0.2"),))
PATH = config.PathConfig(name="backup", interface="backup0")


class SteeredNode:
    def __init__(self, netns: Netns, runner: asyncio.Runner, **settings: Any) -> None:
        self.ip, self.sysctl, self.run = netns.ip, netns.sysctl, runner.run
        self.config = config.Config(
            fleet="f",
            node="austin",
            addresses=(ip_address("10.99.0.1"),),
            paths=(PATH,),
            peers=(PEER,),
            mqtt=config.MqttConfig(brokers=()),
            keys_file="/nowhere",
            steering=config.SteeringConfig(**settings),
        )
        self.kernel = Netlink(self.config.steering)
        self.steering = Steering(self.kernel, self.config, logging.getLogger("test"))
        self.run(self.steering.open())
        self.first_outcome = self.reconcile_after()

    def reconcile_after(self, *commands: str) -> SteeringOutcome:
        self.ip(*commands)
        return self.run(self.steering.reconcile({}, "test"))


@pytest.fixture
def start_node() -> Iterator[Callable[..., SteeredNode]]:
    netns, nodes = Netns(), []
    netns.ip("link add backup0 up type veth peer name vpn0", "link set vpn0 up")
    netns.ip("addr add 10.99.0.1 dev lo", "addr add 10.88.0.1/24 dev backup0", "route add default dev vpn0 table 51820")
    netns.ip("rule add pref 5190 fwmark 0x80000/0xff0000 to 10.88.0.0/24 prohibit")
    with netns.inside(), asyncio.Runner() as runner:

        def create(*before: str, **settings: Any) -> SteeredNode:
            netns.ip(*before)
            nodes.append(SteeredNode(netns, runner, **settings))
            return nodes[-1]

        yield create
        for node in nodes:
            runner.run(node.steering.close())
    netns.close()


def blocks_tailscale(node: SteeredNode) -> bool:
    return bool(node.run(node.kernel.lookup("10.88.0.2", mark=0x80000)).error)


@pytest.mark.parametrize("priority", [5180, 900])
def test_agents_routing_rule_stays_ahead_of_the_rules_of_a_vpn_that_reconnects(start_node, priority: int) -> None:
    node = start_node(priority=priority)
    before = node.ip("rule")
    for _ in range(12):
        for command in UP:
            outcome = node.reconcile_after(command)
            assert (outcome.paths, outcome.failed, len(outcome.drift)) == ({"tokyo": "backup"}, "", 1)
        assert blocks_tailscale(node)
        assert "vpn0" in node.ip("route get 198.18.0.1")
        assert not node.reconcile_after().changed
        assert not node.reconcile_after(*DOWN).drift
        assert node.ip("rule") == before
    node.reconcile_after(*UP)
    restarted = start_node(priority=priority).first_outcome
    assert (restarted.changed, restarted.drift) == (False, ())
    node.run(node.steering.clear(overrides_only=False))
    assert "proto 118" not in node.ip("rule")


def test_tailscale_cannot_route_through_the_backup_even_if_a_vpn_started_first(start_node) -> None:
    assert blocks_tailscale(start_node(*UP))


def test_reverse_path_filter_is_not_blamed_when_a_blackhole_rule_drops_the_traffic(start_node) -> None:
    node = start_node("rule add pref 100 to 10.99.0.2 blackhole")
    node.sysctl("net.ipv4.conf.all.rp_filter", 2)
    [obstacle] = find_for_link(node.config, PEER, PATH, node.run(facts.read(node.config, node.kernel, [(PEER, PATH)])))
    assert (obstacle.code, "rule 100" in obstacle.text) == ("misrouted", True)


def test_agent_raises_the_priority_of_its_rule_at_most_nine_times_to_beat_a_vpns_rule(start_node) -> None:
    node = start_node()
    failed = [bool(node.reconcile_after(UP[0]).failed) for _ in range(12)]
    assert failed == [False] * 9 + [True] * 3


@pytest.mark.parametrize(
    ("settings", "rule", "device"),
    [
        ({"ahead_of_vpn": False}, "100 not fwmark 51820 table 51820", "vpn0"),
        ({"enabled": False}, "100 table 51820", "vpn0"),
        ({}, "1 table 51820", "vpn0"),
        ({}, "0 table 51820", "vpn0"),
        ({}, "100 to 10.0.0.0/8 table 51820", "vpn0"),
        ({}, "100 fwmark 7 table 51820", "vpn0"),
        ({}, "100 prohibit", "unreachable"),
    ],
)
def test_agent_blames_lost_traffic_on_a_routing_rule_that_it_cannot_override(
    start_node, settings, rule: str, device: str
) -> None:
    node = start_node(**settings)
    assert not node.reconcile_after(f"rule add pref {rule}").changed
    host_facts = node.run(facts.read(node.config, node.kernel, [(PEER, PATH)]))
    assert not any(obstacle.diverted_to for obstacle in find_for_link(node.config, PEER, PATH, host_facts))
    [lost] = find_for_link(node.config, PEER, PATH, replace(host_facts, agent=AgentStatus(lost={"tokyo": "backup"})))
    assert lost.diverted_to == device
    assert f"rule {rule.split(maxsplit=1)[0]}:" in lost.text
