"""Tests how the agent finds obstacles: settings of the host that keep a path from carrying traffic.

The tests use a real kernel and firewall in a network namespace.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from ipaddress import ip_address

import pytest

from contract.netns import Netns
from support import wording
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, TailscaleConfig
from vagus_agent.diagnostics import facts
from vagus_agent.diagnostics.checks.table import find_for_link
from vagus_agent.diagnostics.checks.tailscale import check_shared_path
from vagus_agent.diagnostics.model import DeviceState, HostFacts
from vagus_agent.failover.routing.steering import Steering

OVERLAY, BACKUP = PathConfig(name="overlay", interface="overlay0"), PathConfig(name="backup", interface="backup0")
PEER_ADDRESS = "100.64.0.2"
PEER = Peer(name="tokyo", addresses=(ip_address(PEER_ADDRESS),), via={"backup": (ip_address("10.8.0.2"),)})
CONFIG = Config(
    fleet="f",
    node="austin",
    addresses=(ip_address("100.64.0.1"),),
    paths=(OVERLAY, BACKUP),
    mqtt=MqttConfig(brokers=()),
    keys_file="/nowhere",
    tailscale=TailscaleConfig(socket="/nowhere/tailscaled.sock"),
    peers=(PEER,),
)


@pytest.fixture
def host() -> Iterator[Netns]:
    """Create a healthy host with two interfaces and a service address from 100.64.0.0/10 on lo."""
    netns = Netns()
    try:
        netns.sysctl("net.ipv4.conf.all.rp_filter", 0)
        netns.ip("addr add 100.64.0.1/32 dev lo")
        for number, device in enumerate(("overlay0", "backup0"), 7):
            netns.ip(
                f"link add {device} type veth peer name {device}-far",
                f"link set {device}-far up",
                f"addr add 10.{number}.0.1/24 dev {device}",
                f"link set {device} up",
            )
            netns.sysctl(f"net.ipv4.conf.{device}.rp_filter", 0)
        yield netns
    finally:
        netns.close()


def read_facts(host: Netns, *, steer: bool = True) -> HostFacts:
    """Read the host's network settings as the agent does. If `steer` is set, install the agent's routes first."""

    async def inside() -> HostFacts:
        if steer:
            steering = Steering(Netlink(CONFIG.steering), CONFIG, logging.getLogger("test"))
            await steering.open()
            try:
                await steering.reconcile({}, "start")
            finally:
                await steering.close()
        kernel = Netlink(CONFIG.steering)
        await kernel.open()
        try:
            return await facts.read(CONFIG, kernel, [(PEER, OVERLAY), (PEER, BACKUP)])
        finally:
            await kernel.close()

    with host.inside():
        return asyncio.run(asyncio.wait_for(inside(), 20))


def obstacle_codes(host_facts: HostFacts, path: PathConfig = BACKUP) -> list[str]:
    return [obstacle.code for obstacle in find_for_link(CONFIG, PEER, path, host_facts)]


def test_nothing_blocks_traffic_on_a_healthy_host(host: Netns) -> None:
    host_facts = read_facts(host)
    assert (obstacle_codes(host_facts, OVERLAY), obstacle_codes(host_facts, BACKUP)) == ([], [])
    assert host_facts.devices == {"overlay": DeviceState(True, 1500), "backup": DeviceState(True, 1500)}
    assert host_facts.address_devices == {"100.64.0.1": frozenset({"lo"})}
    assert host_facts.lookups[PEER_ADDRESS].path == "overlay"
    assert host_facts.routed_paths == {PEER_ADDRESS: frozenset({"overlay", "backup"})}
    assert host_facts.drops == {(PEER_ADDRESS, "overlay0"): "", (PEER_ADDRESS, "backup0"): ""}
    assert host_facts.tunnels == {}
    assert host_facts.firewall == ()


def test_strict_rp_filter_is_detected_on_the_standby_path(host: Netns) -> None:
    host.sysctl("net.ipv4.conf.overlay0.rp_filter", 1)
    host.sysctl("net.ipv4.conf.backup0.rp_filter", 1)
    host_facts = read_facts(host)
    assert obstacle_codes(host_facts, OVERLAY) == []
    assert (
        f"strict rp_filter drops {PEER_ADDRESS} → 100.64.0.1 {wording.INBOUND_ON} backup0"
        in host_facts.drops[PEER_ADDRESS, "backup0"]
    )
    assert obstacle_codes(host_facts) == ["rp-filter"]
    host.sysctl("net.ipv4.conf.all.rp_filter", 2)
    assert obstacle_codes(read_facts(host)) == [], "the larger of the two settings applies, and 2 is loose mode"


def test_small_mtu_and_down_or_missing_interface_are_detected(host: Netns) -> None:
    host.ip("link set backup0 mtu 1000")
    host_facts = read_facts(host)
    assert (obstacle_codes(host_facts), host_facts.devices["backup"]) == (["small-mtu"], DeviceState(True, 1000))
    host.ip("link set backup0 down")
    assert "interface-down" in obstacle_codes(read_facts(host))
    host.ip("link del backup0")
    host_facts = read_facts(host)
    assert "interface-missing" in obstacle_codes(host_facts)
    assert obstacle_codes(host_facts, OVERLAY) == []


def test_agent_detects_that_tailscale_could_send_its_own_packets_through_the_backup(host: Netns) -> None:
    assert read_facts(host).tailscale_exits == {}, "LAN paths are not checked"
    host.ip("link del backup0", "tuntap add dev backup0 mode tun", "addr add 10.8.0.1/24 dev backup0")
    host.ip("link set backup0 up")
    host_facts = read_facts(host)
    assert host_facts.tailscale_exits == {"10.8.0.2": "backup0"}
    [obstacle] = check_shared_path(CONFIG, PEER, OVERLAY, host_facts)
    # The suggested remedy is a valid command that removes the obstacle.
    host.ip(obstacle.remedy.split("`")[1].removeprefix("sudo ip "))
    host_facts = read_facts(host)
    assert host_facts.tailscale_exits == {"10.8.0.2": ""}
    assert (obstacle_codes(host_facts, OVERLAY), obstacle_codes(host_facts, BACKUP)) == ([], [])


def test_agent_detects_another_programs_rule_that_takes_precedence_over_its_own(host: Netns) -> None:
    host.ip("route add 100.64.0.2/32 dev overlay0 table 77", "rule add pref 100 lookup 77")
    host_facts = read_facts(host)
    assert obstacle_codes(host_facts) == ["rule-before-ours"]
    assert [(rule.priority, rule.table) for rule in host_facts.shadowing[4]] == [(100, 77)]
    assert obstacle_codes(read_facts(host), OVERLAY) == [], "the foreign rule routes over this path too"


def test_agent_detects_that_its_routes_to_a_peer_are_missing(host: Netns) -> None:
    read_facts(host)
    host.ip("route flush table 5180", "route add unreachable 100.64.0.2 table 5180 metric 9999 proto 118")
    assert "route-refused" in obstacle_codes(read_facts(host, steer=False))


def test_misplaced_or_missing_service_address_is_detected(host: Netns) -> None:
    host.ip("addr add 100.64.0.1/32 dev overlay0", "addr del 100.64.0.1/32 dev lo")
    assert "address-misplaced" in obstacle_codes(read_facts(host))
    host.ip("addr del 100.64.0.1/32 dev overlay0")
    assert "address-missing" in obstacle_codes(read_facts(host))


def test_tailscales_drop_rule_is_reported_only_if_the_firewall_jumps_to_its_chain(host: Netns) -> None:
    for command in (
        "nft add table ip filter",
        "nft add chain ip filter ts-input",
        "nft add rule ip filter ts-input ip saddr 100.64.0.0/10 iifname != overlay0 counter drop",
    ):
        host.run(*command.split())
    assert obstacle_codes(read_facts(host)) == [], "no rule jumps to the chain"
    host.run("nft", "add", "chain", "ip", "filter", "INPUT")
    host.run("nft", "add", "rule", "ip", "filter", "INPUT", "jump", "ts-input")
    host_facts = read_facts(host)
    assert "cgnat-dropped" in obstacle_codes(host_facts)
    assert obstacle_codes(host_facts, OVERLAY) == []


@pytest.mark.parametrize(
    ("address", "path"),
    [
        ("100.64.0.9", "overlay"),
        ("10.7.0.2", "overlay"),
        ("10.8.0.2", "backup"),
        ("192.168.30.7", "backup"),
        # In order: a service address, a LAN address, an unroutable address and a host name.
        ("100.64.0.2", ""),
        ("10.9.0.2", ""),
        ("192.0.2.1", ""),
        ("tokyo.example", ""),
    ],
)
def test_agent_finds_out_whether_an_address_is_reachable_over_only_one_path(
    host: Netns, address: str, path: str
) -> None:
    host.ip(
        "link add lan0 type veth peer name lan0-far",
        "addr add 10.9.0.1/24 dev lan0",
        "link set lan0 up",
        "route add 192.168.30.0/24 via 10.8.0.2",
    )
    with host.inside():
        assert facts.only_path(CONFIG, address) == path


def test_missing_firewall_tools_cause_no_error(host: Netns, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    host_facts = read_facts(host)
    assert host_facts.firewall is None
    assert obstacle_codes(host_facts) == []
