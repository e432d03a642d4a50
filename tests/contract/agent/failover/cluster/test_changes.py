"""Tests the changes that the `[cluster]` settings make to a host, against a real kernel and iptables.

The setup is a node with one pod, connected to a peer by two links.
"""

from __future__ import annotations

import asyncio
import dataclasses
import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from contract.netns import Netns
from vagus_agent import config as settings
from vagus_agent.base.kernel.ping import Pinger
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.diagnostics import facts
from vagus_agent.diagnostics.checks.tailscale import check_cgnat
from vagus_agent.diagnostics.model import HostFacts
from vagus_agent.failover.cluster import changes, firewall, plan
from vagus_agent.failover.copies import table as copies_table
from vagus_agent.failover.copies.plan import table_layout
from vagus_agent.links.pods import flannel
from vagus_lab.polling import DEFAULT_TIMEOUT_S

OWN, PEER = ("100.64.0.1", "fd7a:115c:a1e0::1"), ("100.64.0.2", "fd7a:115c:a1e0::2")
SERVICE = ("10.43.0.1", "fd43::1")
SUBNET_ENV = """\
FLANNEL_NETWORK=10.42.0.0/16
FLANNEL_SUBNET=10.42.1.1/24
FLANNEL_IPV6_NETWORK=fd42::/56
FLANNEL_IPV6_SUBNET=fd42:0:0:1::1/64
FLANNEL_MTU=1230
FLANNEL_IPMASQ=true
"""
TAILSCALE = """\
*filter
:ts-input -
:ts-forward -
-A INPUT -j ts-input
-A FORWARD -j ts-forward
-A ts-input -i tailscale0 -j ACCEPT
-A ts-input -s 100.115.92.0/23 ! -i tailscale0 -j RETURN
-A ts-input -s 100.64.0.0/10 ! -i tailscale0 -j DROP
-A ts-forward -s 100.64.0.0/10 -o tailscale0 -j DROP
COMMIT
"""


class ClusterHarness(NamedTuple):
    node: Netns
    peer: Netns
    pod: Netns
    config: settings.Config

    def shell(self, script: str) -> str:
        return self.node.run("sh", "-ec", script)

    def apply(self, cluster: settings.ClusterConfig = plan.ALL_ENABLED) -> None:
        with self.node.inside():
            networks = flannel.read_networks(self.config.cluster.flannel_dir)
            changes.reconcile_admissions(self.config, cluster, bool(networks))
            assert changes.protect_pods(self.config, cluster, networks, adopt=False) == {}

    def route_via(self, device: str) -> None:
        for host, own, other, end in ((self.node, OWN, PEER, 2), (self.peer, PEER, OWN, 1)):
            host.ip(f"route replace {other[0]} dev {device} src {own[0]}")
            host.ip(f"route replace {other[1]} via fe80::{end} dev {device}")

    def change_states(self) -> dict[str, str]:
        with self.node.inside():
            return {line.change: line.state for line in changes.list_changes(self.config)}


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ClusterHarness]:
    (tmp_path / "subnet.env").write_text(SUBNET_ENV)
    config = settings.Config(
        fleet="home",
        node="a",
        addresses=tuple(map(ip_address, OWN)),
        paths=(
            settings.PathConfig(name="overlay", interface="tailscale0"),
            settings.PathConfig(name="backup", interface="wg0"),
        ),
        peers=(settings.Peer(name="b", addresses=tuple(map(ip_address, PEER))),),
        mqtt=settings.MqttConfig(brokers=()),
        keys_file="",
        cluster=replace(plan.ALL_ENABLED, flannel_dir=str(tmp_path)),
        copies=settings.CopiesConfig(enabled=False),
    )
    with ExitStack() as stack:
        node, peer, pod = namespaces = Netns(), Netns(), Netns()
        for namespace in namespaces:
            stack.callback(namespace.close)
            namespace.sysctl("net.ipv6.conf.default.accept_dad", 0)
        node.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
        for device in ("tailscale0", "wg0"):
            node.ip(f"link add {device} mtu 1400 type veth peer name {device} mtu 1400 netns {peer.path}")
            for host, end in ((node, 1), (peer, 2)):
                host.ip(f"link set {device} up", f"address add fe80::{end}/64 dev {device} nodad")
        for host, own in ((node, OWN), (peer, PEER)):
            host.ip(*(f"address add {address} dev {device}" for address in own for device in ("lo", "tailscale0")))
        node.ip("address add 10.88.0.1/24 dev wg0", "address add fd88::1/64 dev wg0 nodad")
        node.ip(f"link add cni0 up type veth peer name eth0 netns {pod.path}")
        node.ip("address add 10.42.1.1/24 dev cni0", "address add fd42:0:0:1::1/64 dev cni0 nodad")
        pod.ip("link set eth0 up", "address add 10.42.1.2/24 dev eth0", "address add fd42:0:0:1::2/64 dev eth0 nodad")
        pod.ip("route add default via 10.42.1.1", "route add default via fd42:0:0:1::1")
        for tool, pods, service, server in zip(
            ("iptables", "ip6tables"), ("10.42.0.0/16", "fd42::/56"), SERVICE, PEER, strict=True
        ):
            node.run(tool, *f"-t nat -A POSTROUTING -s {pods} ! -d {pods} -j MASQUERADE --random-fully".split())
            node.run(tool, *f"-t nat -A PREROUTING -d {service} -j DNAT --to {server}".split())
        cluster = ClusterHarness(node, peer, pod, config)
        cluster.route_via("tailscale0")
        yield cluster


def can_echo(client: socket.socket, server: socket.socket) -> bool:
    for sender, receiver in ((server, client), (client, server)):
        sender.sendall(bytes(5000))
        assert len(receiver.makefile("rb").read(5000)) == 5000
    return True


@pytest.mark.parametrize("ipv6", [False, True], ids=["IPv4", "IPv6"])
def test_pod_connections_stay_open_while_vagus_is_installed_moves_traffic_and_is_removed(
    harness: ClusterHarness, ipv6: bool
) -> None:
    family = socket.AF_INET6 if ipv6 else socket.AF_INET
    with ExitStack() as stack:
        listener = stack.enter_context(harness.peer.socket(family))
        listener.bind((PEER[ipv6], 6443))
        listener.listen()

        def connect(destination: str) -> tuple[socket.socket, socket.socket]:
            client = stack.enter_context(harness.pod.socket(family))
            client.settimeout(DEFAULT_TIMEOUT_S)
            client.connect((destination, 6443))
            server, (seen_as, *_) = listener.accept()
            stack.enter_context(server).settimeout(DEFAULT_TIMEOUT_S)
            assert seen_as == OWN[ipv6]
            return client, server

        older = [connect(SERVICE[ipv6]), connect(PEER[ipv6])]
        busy, result, rounds = connect(SERVICE[ipv6]), threading.Event(), []

        def keep_busy() -> None:
            while not result.is_set() and can_echo(*busy):
                pass
            rounds.append("ended well")

        thread = threading.Thread(target=keep_busy)
        thread.start()
        try:
            harness.apply()
        finally:
            result.set()
            thread.join()
        assert rounds == ["ended well"]

        harness.route_via("wg0")
        connections = [*older, busy, connect(SERVICE[ipv6])]
        assert all(can_echo(*connection) for connection in connections)
        harness.route_via("tailscale0")
        with harness.node.inside():
            changes.clear(harness.config)
        assert all(can_echo(*connection) for connection in connections)
        assert "vagus" not in harness.shell("nft list ruleset")


def test_backup_traffic_is_exempt_from_tailscales_drop_rule_but_not_from_the_hosts_firewall(
    harness: ClusterHarness,
) -> None:
    def arrives() -> bool:
        """Return whether a datagram sent over wg0 arrives.

        A second datagram is sent over tailscale0, so that the receiver does not wait forever if the first is dropped.
        """
        with harness.node.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiver:
            receiver.bind((OWN[0], 7))
            receiver.settimeout(DEFAULT_TIMEOUT_S)
            for device in ("wg0", "tailscale0"):
                with harness.peer.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
                    sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
                    sender.bind((PEER[0], 0))
                    sender.sendto(device.encode(), (OWN[0], 7))
            return receiver.recv(20) == b"wg0"

    def dropped() -> bool:
        with harness.node.inside():
            host_facts = HostFacts(firewall=facts._read_cgnat_rules())
        return any(check_cgnat(harness.config, harness.config.peers[0], harness.config.paths[1], host_facts))

    harness.node.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=2")
    harness.shell(f"iptables-restore --noflush <<END\n{TAILSCALE}END")
    before = harness.shell("iptables -S")
    assert (arrives(), dropped()) == (False, True)

    harness.apply()
    assert (arrives(), dropped()) == (True, False)
    rule = '-s 100.64.0.0/10 -i wg0 -m comment --comment "vagus: backup" -j RETURN'
    added = [line for line in harness.shell("iptables -S").splitlines() if line not in before]
    assert sorted(added) == [f"-A ts-forward {rule}", f"-A ts-input {rule}"]

    # Rewrite the whole table, as the Kubernetes network policy controller does.
    harness.shell("iptables-save -t filter | iptables-restore")
    harness.apply()
    assert harness.shell("iptables -S").count("vagus") == 2

    harness.shell("iptables -P INPUT DROP")
    assert not arrives()
    harness.shell("iptables -P INPUT ACCEPT")

    harness.apply(settings.ClusterConfig())
    assert harness.shell("iptables -S") == before


@pytest.mark.parametrize(("table", "lists_everything"), [("ip own", False), ("inet own", False), ("ip own/2", True)])
def test_drop_rule_is_found_without_listing_the_tables_of_vagus(harness, table, lists_everything):
    for name, action in ((table, "drop"), ("inet vagus-copies", "counter drop")):
        harness.shell(f"nft 'table {name} {{ chain input {{ ip saddr 100.64.0.0/10 {action}; }}; }}'")
    with harness.node.inside():
        rules = [rule.strip() for rule in facts._read_cgnat_rules()]
    assert "ip saddr 100.64.0.0/10 drop" in rules
    assert len(rules) == 1 + lists_everything


def test_agent_adds_no_firewall_rule_to_a_chain_that_tailscale_just_flushed(harness: ClusterHarness) -> None:
    """A rule in the flushed chain would prevent Tailscale from deleting that chain."""
    harness.shell(f"iptables-restore --noflush <<END\n{TAILSCALE}END")
    with harness.node.inside():
        chains = firewall.read()
        harness.shell("iptables -F")
        firewall.reconcile(chains, [plan.Admission("ts-input", "wg0")])
    assert "vagus" not in harness.shell("iptables -S")


def test_flannel_devices_survive_when_the_tailscale_interface_is_deleted(harness: ClusterHarness) -> None:
    for name, own, peer, subnet, other in (
        ("flannel.1", OWN[0], PEER[0], "10.42.1.0/32", "10.42.2.0"),
        ("flannel-v6.1", OWN[1], PEER[1], "fd42:0:0:1::/128", "fd42:0:0:2::"),
    ):
        harness.shell(
            f"""ip link add {name} up type vxlan id 1 local {own} dev tailscale0 dstport 8472 nolearning
            ip address add {subnet} dev {name}
            ip neighbour add {other} lladdr 02:00:00:00:00:02 dev {name}
            bridge fdb add 02:00:00:00:00:02 dev {name} dst {peer}"""
        )

    def devices() -> list[tuple[str, int, str | None]]:
        links = json.loads(harness.shell("ip -d -json link show type vxlan"))
        return [(link["linkinfo"]["info_data"]["link"], link["mtu"], link.get("ifalias")) for link in links]

    before = devices()
    with harness.node.inside():
        ipv4, ipv6 = flannel.read_networks(harness.config.cluster.flannel_dir)
    assert ipv4.device.remotes == {ip_address(PEER[0]): ip_network("10.42.2.0/24")}
    assert ipv6.device.remotes == {ip_address(PEER[1]): ip_network("fd42:0:0:2::/64")}
    assert harness.change_states()["flannel.1 bound to lo"] == "missing"

    harness.apply()
    assert set(harness.change_states().values()) == {"ok"}
    with harness.node.inside():
        removed = changes.clear(harness.config)
    assert len(removed) == 5, removed
    assert devices() == before
    assert "5190" not in harness.shell("ip rule; ip -6 rule")

    harness.apply()
    harness.node.ip("link delete tailscale0")
    assert [(lower, mtu) for lower, mtu, _ in devices()] == [("lo", mtu) for _, mtu, _ in before]


def test_tailscale_may_reach_a_pod_by_tcp_but_not_by_udp(harness: ClusterHarness) -> None:
    harness.apply()
    lookup = "ip route get 10.42.1.2 mark 0x80000 ipproto {} 2>&1 || true"
    assert "dev cni0" in harness.shell(lookup.format("tcp"))
    assert "Permission denied" in harness.shell(lookup.format("udp"))


def test_copy_of_the_routing_rule_for_pods_is_read_back_with_its_new_priority(
    harness: ClusterHarness,
) -> None:
    async def copy() -> bool:
        kernel = Netlink(harness.config.steering)
        await kernel.open()
        try:
            [rule] = (candidate for candidate in await kernel.rules() if candidate.destination == "10.42.0.0/16")
            await kernel.add_rule(ahead := dataclasses.replace(rule, priority=100))
            return ahead in await kernel.rules()
        finally:
            await kernel.close()

    harness.apply()
    with harness.node.inside():
        assert asyncio.run(copy())


def test_host_is_unchanged_when_all_cluster_settings_are_off(harness: ClusterHarness) -> None:
    harness.shell(f"iptables-restore --noflush <<END\n{TAILSCALE}END")
    # An administrator's own workarounds, which vagus must leave alone.
    harness.node.ip("rule add priority 5190 fwmark 0x80000/0xff0000 to 10.42.0.0/16 prohibit")
    harness.node.ip(f"link add flannel.1 type vxlan id 1 local {OWN[0]} dev lo dstport 8472")
    everything = "nft -s list ruleset; ip rule; ip -d link show flannel.1"
    before = harness.shell(everything)
    harness.apply(settings.ClusterConfig())
    assert harness.shell(everything) == before


@pytest.mark.parametrize(("own", "pod"), [("10.42.1.1", "10.42.1.2"), ("fd42:0:0:1::1", "fd42:0:0:1::2")])
def test_pinger_receives_a_reply_from_a_pod(harness: ClusterHarness, own: str, pod: str) -> None:
    async def ping() -> object:
        replies = asyncio.Queue()
        with harness.node.inside():
            pinger = Pinger(ip_address(own), replies.put_nowait)
        try:
            pinger.send(ip_address(pod))
            return await asyncio.wait_for(replies.get(), DEFAULT_TIMEOUT_S)
        finally:
            pinger.close()

    assert asyncio.run(ping()) == ip_address(pod)


def test_copies_table_is_listed_with_its_setting_and_cleared(harness: ClusterHarness) -> None:
    enabled = replace(harness.config, copies=settings.CopiesConfig())
    monitoring = replace(enabled, steering=settings.SteeringConfig(enabled=False))

    def states() -> list[list[str]]:
        return [
            [line.state for line in changes.list_changes(config) if line.setting == "copies.enabled"]
            for config in (enabled, harness.config, monitoring)
        ]

    with harness.node.inside():
        assert states() == [["missing"], [], []]
        copies_table.install(table_layout(enabled))
        assert states() == [["ok"], ["left-over"], ["left-over"]]
        harness.shell("nft delete table ip vagus-copies")
        assert states() == [["missing"], ["left-over"], ["left-over"]]
        copies_table.install(table_layout(enabled))
        assert changes.clear(harness.config) == ["nftables table vagus-copies"]
        assert changes.clear(harness.config) == []
    assert "vagus" not in harness.shell("nft list tables")
