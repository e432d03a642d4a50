"""Tests TCP port probes and the suggested fixes against real firewalls between two network namespaces."""

from __future__ import annotations

import asyncio
import select
import shutil
import socket
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address
from pathlib import Path

import pytest
from msgspec.structs import replace

from contract.netns import Netns
from vagus_agent.base.kernel import tcp_sockets
from vagus_agent.config import CheckConfig, Config, MqttConfig
from vagus_agent.failover.ports import findings, syn, usage
from vagus_agent.failover.ports.proof import PortTarget, SynOutcome
from vagus_agent.failover.ports.service import read_firewall
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol.messages import Etcd, EtcdMember

IPV4_TARGET, IPV6_TARGET = PortTarget("10.99.0.1", "10.99.0.2", 2380), PortTarget("fd76::1", "fd76::2", 2380)
HostPair = tuple[Netns, Netns, socket.socket]
both_families = pytest.mark.parametrize("target", [IPV4_TARGET, IPV6_TARGET], ids=["IPv4", "IPv6"])


@pytest.fixture
def hosts() -> Iterator[HostPair]:
    """Yield the client host, the server host and the server's listening socket. Both hosts route over ts0."""
    with closing(Netns()) as client, closing(Netns()) as server:
        for device in ("ts0", "wg0"):
            ends = f"{device} address 02:00:00:00:00:01 type veth peer name {device} address 02:00:00:00:00:02"
            client.ip(f"link add {ends} netns {server.path}")
        for host, own, other in ((client, 1, 2), (server, 2, 1)):
            host.sysctl("net.ipv4.conf.all.rp_filter", 2)
            host.ip(f"addr add 10.99.0.{own} dev lo", f"addr add fd76::{own} dev lo nodad")
            for metric, device in enumerate(("ts0", "wg0"), 1):
                host.ip(f"link set {device} up", f"addr add 10.{metric}.0.{own}/24 dev {device}")
                for net in ("10.99.0.", "fd76::"):
                    host.ip(
                        f"route add {net}{other} dev {device} metric {metric}",
                        f"neigh add {net}{other} dev {device} lladdr 02:00:00:00:00:0{other}",
                    )
        with server.inside():
            listener = socket.create_server(("::", 2380), family=socket.AF_INET6, dualstack_ipv6=True, backlog=1)
        with listener:
            yield client, server, listener


def assert_probe_outcome(client: Netns, target: PortTarget, interface: str, outcome: SynOutcome) -> None:
    with client.inside():
        assert (
            asyncio.run(syn.probe(target, interface, 0.1 if outcome is SynOutcome.UNANSWERED else DEFAULT_TIMEOUT_S))
            is outcome
        )


@both_families
def test_port_probe_does_not_open_a_connection_to_the_listening_service(hosts: HostPair, target: PortTarget) -> None:
    client, _, listener = hosts
    assert_probe_outcome(client, target, "wg0", SynOutcome.OPEN)
    assert_probe_outcome(client, target._replace(port=2381), "wg0", SynOutcome.RESET)
    assert not select.select([listener], [], [], 0.05)[0]


def nft(rules: str, webhook: str = "input", table: str = "mine") -> str:
    return f"nft 'table inet {table} {{ chain c {{ type filter hook {webhook} priority 0; {rules}; }}; }}'"


def iptables(*rules: str) -> str:
    return "; ".join(f"{tool} {rule}" for tool in ("iptables", "ip6tables") for rule in rules)


UFW = "ufw logging off; ufw allow in on ts0; ufw --force enable"
DROP, RESET = SynOutcome.UNANSWERED, SynOutcome.RESET
FIREWALLS = [
    ("nftables", DROP, nft("policy drop; ct state established accept; iifname { lo, ts0 } accept")),
    ("nftables", DROP, nft("iifname != ts0 tcp dport 2379-2380 counter reject")),
    ("nftables", RESET, nft("iifname ts0 accept; meta l4proto tcp reject with tcp reset")),
    ("nftables", SynOutcome.DENIED, nft("oifname wg0 tcp flags syn drop", "output")),
    ("nftables", DROP, iptables("-P INPUT DROP", "-A INPUT -p tcp -j ACCEPT") + ";" + nft("iifname wg0 drop")),
    ("iptables", DROP, iptables("-A INPUT -i ts+ -j ACCEPT", "-P INPUT DROP")),
    ("iptables", RESET, iptables("-N x", "-A INPUT -j x", "-A x -i wg0 -p tcp -j REJECT --reject-with tcp-reset")),
    ("ufw", DROP, UFW),
    ("ufw", RESET, f"ufw reject in on wg0 to any port 2380; ufw allow in on wg0; {UFW}"),
]


@pytest.mark.parametrize(("kind", "outcome", "setup"), FIREWALLS, ids=range(len(FIREWALLS)))
@pytest.mark.parametrize(
    ("target", "tunnel"), [(IPV4_TARGET, True), (IPV6_TARGET, False)], ids=["IPv4 tunnel", "IPv6 LAN"]
)
def test_blocking_firewall_is_identified_and_the_suggested_command_opens_the_port(
    hosts: HostPair, tmp_path: Path, target: PortTarget, tunnel: bool, kind: str, outcome: SynOutcome, setup: str
) -> None:
    client, server, _ = hosts
    outgoing = outcome is SynOutcome.DENIED
    host, other = (client, target.address) if outgoing else (server, target.source)
    ufw_copy = shutil.copytree("/etc/ufw", tmp_path / "ufw")

    def shell(script: str) -> None:
        host.run("unshare", "--mount", "sh", "-ec", f"mount --bind {ufw_copy} /etc/ufw; {script}")

    shell(setup)
    assert_probe_outcome(client, target, "ts0", SynOutcome.OPEN)
    assert_probe_outcome(client, target, "wg0", outcome)
    with host.inside():
        firewall = read_firewall("wg0", target is IPV6_TARGET, [2380], "output" if outgoing else "input")
    assert (firewall.kind, firewall.tunnel) == (kind, False)
    block = findings.PortBlock("a", "b", "backup", [2380], [other], replace(firewall, tunnel=tunnel), outgoing)
    place, command, _ = findings.blocked(block).remedy.split("`")
    assert place == f"on {'a' if outgoing else 'b'}, run "
    shell(command.replace("sudo ", ""))
    assert_probe_outcome(client, target, "wg0", SynOutcome.OPEN)


@pytest.mark.parametrize(("table", "kind"), [("firewalld", "firewalld"), ("mine", "")])
def test_firewalld_is_recognized_and_its_harmless_rules_are_not_blamed(table: str, kind: str) -> None:
    with closing(Netns()) as host, host.inside():
        host.run("sh", "-c", nft("ct state invalid drop; tcp dport 22 drop; iifname eth0 drop", table=table))
        assert read_firewall("wg0", False, [2380], "input").kind == kind


@both_families
def test_only_the_client_of_a_connection_records_the_port_as_in_use(hosts: HostPair, target: PortTarget) -> None:
    client, server, listener = hosts
    with (
        client.inside(),
        socket.create_connection(target[1:], DEFAULT_TIMEOUT_S, (target.source, 0)),
        listener.accept()[0],
    ):
        assert usage.connections() == ({target}, set(), {target})
        with server.inside():
            assert [entry.overloaded for entry in tcp_sockets.listeners(*target[1:])] == [False]
            listener.close()
            assert usage.connections() == (set(), set(), set())
            with socket.create_server(("::", 2381), family=socket.AF_INET6):
                assert bool(tcp_sockets.listeners(target.address, 2381)) == (target is IPV6_TARGET)


def test_ports_to_probe_come_from_etcd_members_and_service_checks() -> None:
    checks = (CheckConfig(name="db", tcp="[fd76::2]:2380"), CheckConfig(name="web", http="https://10.99.0.2/"))
    own = (ip_address(IPV4_TARGET.source), ip_address(IPV6_TARGET.source))
    config = Config(
        fleet="f", node="a", addresses=own, paths=(), mqtt=MqttConfig(brokers=()), keys_file="", checks=checks
    )
    member = EtcdMember(id="1", name="b", peer_urls=("https://10.99.0.2:2380", "http://[broken"))
    targets = asyncio.run(usage.configured_targets(config, Etcd(answering=True, members=(member,))))
    assert targets == [IPV4_TARGET, IPV6_TARGET, IPV4_TARGET._replace(port=443)]
