"""Tests the agent's warnings about masqueraded and forwarded traffic that a move would cut.

The tests use the real kernel, and compare each of the agent's predictions with what happens to real packets.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack
from ipaddress import ip_address, ip_network
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from contract.netns import Netns
from vagus_agent import config as settings
from vagus_agent.failover.cluster import changes
from vagus_agent.failover.unprotected import findings, tailscale_ports
from vagus_agent.failover.unprotected.firewall import FirewallCheck, FirewallInputs
from vagus_agent.failover.unprotected.service import UnprotectedTraffic
from vagus_agent.overlay.checks import TailscaleServices
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol.ports import TrafficAnswer

OWN, PEER = ("100.64.0.1", "fd7a:115c:a1e0::1"), ("100.64.0.2", "fd7a:115c:a1e0::2")
OTHER_PEER = "100.64.0.3"
INNER, INNER_NETWORK = ("172.17.0.2", "fd17::2"), ("172.17.0.0/16", "fd17::/64")
PORT = 7000

CONFIG = settings.Config(
    fleet="home",
    node="a",
    addresses=tuple(map(ip_address, OWN)),
    paths=(
        settings.PathConfig(name="overlay", interface="tailscale0"),
        settings.PathConfig(name="backup", interface="wg0"),
    ),
    peers=(
        settings.Peer(name="b", addresses=tuple(map(ip_address, PEER))),
        settings.Peer(name="c", addresses=(ip_address(OTHER_PEER),)),
    ),
    mqtt=settings.MqttConfig(brokers=()),
    keys_file="",
    cluster=settings.ClusterConfig(flannel_dir=""),
)
PROTECTED = replace(CONFIG, cluster=replace(CONFIG.cluster, snat_containers=True))


def nat_table(rules, family="inet"):
    return f"nft 'table {family} host {{ chain post {{ type nat hook postrouting priority 100; {rules}; }}; }}'"


def forward_table(rules, policy="drop"):
    chain = f"chain forwarded {{ type filter hook forward priority 0; policy {policy}; {rules}; }}"
    return f"nft 'table inet host {{ {chain}; }}'"


DOCKER = "iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o br0 -j MASQUERADE"
# Each case has the firewall commands and the source network that they masquerade.
MASQUERADING = {
    "docker": (
        "iptables -t nat -A POSTROUTING -s 172.17.0.2 -d 172.17.0.2 -p tcp --dport 80 -j MASQUERADE; " + DOCKER,
        "172.17.0.0/16",
    ),
    # This rule picks source ports at random. A connection that was opened before vagus protected it would get a new
    # source port after a move. To keep the port, the agent has to take over the connection's conntrack entry.
    "random-ports": (DOCKER + " --random-fully", "172.17.0.0/16"),
    "docker-ipv6": ("ip6tables -t nat -A POSTROUTING -s fd17::/64 ! -o br0 -j MASQUERADE", "fd17::/64"),
    "docker-nftables": (
        """nft 'table ip docker-bridges { chain out-br0 { oifname != "br0" ip saddr 172.17.0.0/16 masquerade; }
        chain in-br0 { fib saddr type local masquerade; }
        map in { type ifname : verdict; elements = { "br0" : jump in-br0 }; }
        map out { type ifname : verdict; elements = { "br0" : jump out-br0 }; }
        chain post { type nat hook postrouting priority 100; iifname vmap @out; oifname vmap @in; }; }'""",
        "172.17.0.0/16",
    ),
    "podman-netavark": (
        """iptables -t nat -N NETAVARK-1; iptables -t nat -A POSTROUTING -s 172.17.0.0/16 -j NETAVARK-1
        iptables -t nat -A NETAVARK-1 -d 172.17.0.0/16 -j ACCEPT
        iptables -t nat -A NETAVARK-1 ! -d 224.0.0.0/4 -j MASQUERADE""",
        "172.17.0.0/16",
    ),
    "podman-cni": (
        """iptables -t nat -N CNI-1; iptables -t nat -A CNI-1 ! -d 224.0.0.0/4 -j MASQUERADE
        iptables -t nat -A POSTROUTING -s 172.17.0.2/32 -m comment --comment podman -j CNI-1""",
        "172.17.0.2/32",
    ),
    "incus": (nat_table("ip saddr 172.17.0.0/24 ip daddr != 172.17.0.0/24 masquerade"), "172.17.0.0/24"),
    "incus-ipv6": (nat_table("ip6 saddr fd17::/64 ip6 daddr != fd17::/64 masquerade"), "fd17::/64"),
    "set": (nat_table("ip saddr { 172.17.0.0/20, 172.17.16.0/20 } masquerade"), "172.17.0.0/19"),
    "range": (nat_table("ip saddr 172.17.0.2-172.17.0.3 masquerade"), "172.17.0.2/31"),
    "interface-index": (nat_table("iif br0 masquerade", "ip"), "172.17.0.0/16"),
    "everything-on-tailscale": ("iptables -t nat -A POSTROUTING -o tailscale+ -j MASQUERADE", "0.0.0.0/0"),
}
NOT_MASQUERADING = {
    "no-rules": "true",
    "internet-only": "iptables -t nat -A POSTROUTING -s 172.17.0.0/16 -o eth0 -j MASQUERADE",
    "peers-exempt": f"iptables -t nat -A POSTROUTING -d 100.64.0.0/10 -j RETURN; {DOCKER}",
    "marked-only": "iptables -t nat -A POSTROUTING -m mark --mark 0x40000/0xff0000 -j MASQUERADE",
}

TAILSCALE = """iptables -N ts-forward; iptables -I FORWARD -j ts-forward
iptables -A ts-forward -i tailscale0 -j MARK --set-xmark 0x40000/0xff0000
iptables -A ts-forward -m mark --mark 0x40000/0xff0000 -j ACCEPT
iptables -A ts-forward -s 100.64.0.0/10 -o tailscale0 -j DROP; iptables -A ts-forward -o tailscale0 -j ACCEPT
"""
REPLIES = "iptables -A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n"
# Each case has firewall commands that let only the primary path forward traffic, and the rule that the agent's warning
# should blame.
BLOCKING = {
    "policy": (TAILSCALE + "iptables -P FORWARD DROP", "the policy of chain FORWARD in table ip filter"),
    "outbound-only": (
        TAILSCALE + REPLIES + "iptables -A FORWARD -i wg0 -j ACCEPT; iptables -P FORWARD DROP",
        "the policy of chain FORWARD in table ip filter",
    ),
    "replies": (
        TAILSCALE + "iptables -A FORWARD -m conntrack --ctstate NEW -j ACCEPT; iptables -P FORWARD DROP",
        "the policy of chain FORWARD in table ip filter",
    ),
    "reject-in-user-chain": (
        """iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER; iptables -A DOCKER-USER -j LOG
        iptables -A DOCKER-USER -i wg+ -j REJECT""",
        "rule 2 of chain DOCKER-USER in table ip filter",
    ),
    "one-port-dropped": (
        f"iptables -A FORWARD -i wg0 -p tcp --dport {PORT} -j DROP",
        "rule 1 of chain FORWARD in table ip filter",
    ),
    "nftables": (
        forward_table(
            "ct state vmap { established : accept, invalid : drop }; iifname { tailscale0, eth1 } accept;"
            " oif tailscale0 accept"
        ),
        "the policy of chain forwarded in table inet host",
    ),
    "one-port-admitted": (
        forward_table(
            f"ct state established,related accept; iifname tailscale0 tcp dport {PORT} accept; iifname br0 accept"
        ),
        "the policy of chain forwarded in table inet host",
    ),
}
ADMITTING = {
    "no-rules": "true",
    "both-admitted": TAILSCALE
    + REPLIES
    + "iptables -A FORWARD -i wg0 -j ACCEPT; iptables -A FORWARD -o wg0 -j ACCEPT; iptables -P FORWARD DROP",
    "same-port-on-both": forward_table(f"ct state established accept; tcp dport {PORT} accept"),
    "unrelated-drops": forward_table("ct state invalid drop; tcp dport 23 drop; iifname eth0 drop", "accept"),
}


class ForwardingNetwork(NamedTuple):
    """A node with two paths to its peer, and an `inner` machine behind its bridge: a container, or a host in a LAN."""

    node: Netns
    peer: Netns
    inner: Netns
    stack: ExitStack

    def shell(self, script):
        return self.node.run("sh", "-ec", script)

    def route_via(self, device):
        for host, own, others, end in ((self.node, OWN, [PEER], 2), (self.peer, PEER, [OWN, INNER], 1)):
            for other in others:
                host.ip(f"route replace {other[0]} via inet6 fe80::{end} dev {device} src {own[0]}")
                host.ip(f"route replace {other[1]} via fe80::{end} dev {device} src {own[1]}")

    def check(self, config=CONFIG, check=None, **context):
        check, context = check or FirewallCheck(), FirewallInputs(config, **context)
        with self.node.inside():
            results = [*check.run(context), *check.unexplained_nat(context), *check.hidden_clients(context)]
        assert check.error == ""
        return results

    def check_prefix(self, **context):
        return self.check(prefixes={"b": (ip_network(INNER_NETWORK[0]),)}, **context)

    def connect(self, client_host, server_host, address, timeout_s=DEFAULT_TIMEOUT_S):
        """Return both ends of a new connection, and the client's address as the server sees it."""
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with server_host.socket(family) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((address, PORT))
            listener.listen()
            listener.settimeout(timeout_s)
            client = self.stack.enter_context(client_host.socket(family))
            client.settimeout(timeout_s)
            client.connect((address, PORT))
            server, (seen_as, *_) = listener.accept()
        self.stack.enter_context(server).settimeout(DEFAULT_TIMEOUT_S)
        return client, server, seen_as

    def forwards_both_ways(self, timeout_s=DEFAULT_TIMEOUT_S):
        try:
            self.connect(self.peer, self.inner, INNER[0], timeout_s)
            self.connect(self.inner, self.peer, PEER[0], timeout_s)
        except OSError:
            return False
        return True


@pytest.fixture
def network():
    with ExitStack() as stack:
        node, peer, inner = namespaces = Netns(), Netns(), Netns()
        for namespace in namespaces:
            stack.callback(namespace.close)
            namespace.sysctl("net.ipv6.conf.default.accept_dad", 0)
        node.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
        for device in ("tailscale0", "wg0"):
            node.ip(f"link add {device} type veth peer name {device} netns {peer.path}")
            for host, end in ((node, 1), (peer, 2)):
                host.ip(f"link set {device} up", f"address add fe80::{end}/64 dev {device} nodad")
        for host, own in ((node, OWN), (peer, PEER)):
            host.ip(*(f"address add {address} dev {device}" for address in own for device in ("lo", "tailscale0")))
        node.ip("address add 10.88.0.1/24 dev wg0", "address add fd88::1/64 dev wg0 nodad")
        node.ip(f"link add br0 up type veth peer name eth0 netns {inner.path}")
        node.ip("address add 172.17.0.1/16 dev br0", "address add fd17::1/64 dev br0 nodad")
        inner.ip("link set eth0 up", "address add 172.17.0.2/16 dev eth0", "address add fd17::2/64 dev eth0 nodad")
        inner.ip("route add default via 172.17.0.1", "route add default via fd17::1")
        harness = ForwardingNetwork(node, peer, inner, stack)
        harness.route_via("tailscale0")
        yield harness


def assert_echoes(client, server):
    for sender, receiver in ((client, server), (server, client)):
        sender.sendall(bytes(5000))
        assert len(receiver.makefile("rb").read(5000)) == 5000


def summarize(results):
    return [(finding.code, *finding.networks) for finding in results]


@pytest.mark.parametrize(("rules", "sources"), MASQUERADING.values(), ids=MASQUERADING)
def test_masqueraded_connections_survive_moves_when_the_agent_rewrites_their_source(network, rules, sources):
    ipv6 = ":" in sources
    network.shell(rules)
    before = network.shell("nft -s list ruleset")
    older = network.connect(network.inner, network.peer, PEER[ipv6])
    assert summarize(network.check()) == [("masqueraded", sources)]
    assert network.shell("nft -s list ruleset") == before

    assert network.check(PROTECTED) == []
    network.route_via("wg0")
    newer = network.connect(network.inner, network.peer, PEER[ipv6])
    for device in ("wg0", "tailscale0"):
        network.route_via(device)
        for client, server, seen_as in (older, newer):
            assert seen_as == OWN[ipv6]
            assert_echoes(client, server)

    network.check(CONFIG)
    assert network.shell("nft -s list ruleset") == before


@pytest.mark.parametrize("rules", NOT_MASQUERADING.values(), ids=NOT_MASQUERADING)
def test_connections_that_the_host_does_not_masquerade_keep_their_source(network, rules):
    network.shell(rules)
    assert network.check() == network.check(PROTECTED) == []
    assert "vagus" not in network.shell("nft list tables")
    assert network.connect(network.inner, network.peer, PEER[0])[2] == INNER[0]


def test_source_is_not_rewritten_for_a_peer_that_is_exempt_from_masquerading(network):
    network.shell(f"iptables -t nat -A POSTROUTING -d {PEER[0]} -j RETURN; {DOCKER}")
    network.check(PROTECTED)
    assert f"ip daddr {OTHER_PEER} snat" in network.shell("nft list table inet vagus-containers")
    assert network.connect(network.inner, network.peer, PEER[0])[2] == INNER[0]


@pytest.mark.parametrize("action", ["RETURN", "ACCEPT"])
def test_source_is_not_rewritten_for_a_port_that_is_exempt_from_masquerading(network, action):
    network.shell(f"iptables -t nat -A POSTROUTING -p tcp --dport {PORT} -j {action}; {DOCKER}")
    network.check(PROTECTED)
    assert network.connect(network.inner, network.peer, PEER[0])[2] == INNER[0]


def test_users_own_snat_rule_causes_no_warning(network):
    network.shell(f"iptables -t nat -A POSTROUTING -s 172.17.0.0/16 -d 100.64.0.0/10 -j SNAT --to {OWN[0]}; {DOCKER}")
    network.connect(network.inner, network.peer, PEER[0])
    assert network.check() == []


def test_source_rewriting_for_containers_does_not_apply_to_pods(network):
    network.shell(DOCKER)
    network.connect(network.inner, network.peer, PEER[0])
    assert network.check(PROTECTED, pod_networks=(ip_network("172.17.0.0/16"),)) == []
    assert "vagus" not in network.shell("nft list tables")


def test_masqueraded_connections_are_reported_even_if_the_agent_cannot_evaluate_their_rule(network):
    network.shell(f"iptables -t nat -A POSTROUTING -p tcp --dport {PORT} -j MASQUERADE")
    assert network.check(PROTECTED) == []
    network.connect(network.inner, network.peer, PEER[0])
    assert summarize(network.check(PROTECTED)) == [("translated", "172.17.0.2/32")]


def test_containers_connection_to_a_port_inside_tailscaled_is_a_session(network):
    service = UnprotectedTraffic(
        PROTECTED, pod_networks=tuple, open_connections=tuple, reachable=tuple, send=print, on_error=print
    )
    service.on_message("b", TrafficAnswer(tailscale_ports=(PORT,)))
    network.shell(DOCKER)

    def sessions():
        with network.node.inside():
            asyncio.run(service._check())
        service.check_soon()
        return [(each.peer, each.ports) for each in service.report() if each.code == "tailscale-session"]

    assert sessions() == []
    ends = network.connect(network.inner, network.peer, PEER[0])[:2]
    assert sessions() == [("b", (PORT,))]
    for end in ends:
        end.close()
    assert sessions() == []


def test_agent_ignores_a_masquerading_rule_that_lists_thousands_of_addresses(network):
    network.shell(nat_table("ip saddr 172.17.0.0/16 masquerade"))
    addresses = ", ".join(f"10.{number // 250}.{number % 250}.1" for number in range(5000))
    network.shell(f"nft -f - <<END\ninsert rule inet host post ip saddr {{ {addresses} }} masquerade\nEND")
    assert summarize(network.check()) == [("masqueraded", "172.17.0.0/16")]


def test_snat_rules_for_containers_are_restored_after_the_firewall_is_flushed(network):
    check = FirewallCheck()
    network.check(PROTECTED, check)
    for _ in range(2):
        network.shell(f"nft flush ruleset; {DOCKER}")
        network.check(PROTECTED, check)
        assert "ip saddr 172.17.0.0/16" in network.shell("nft list table inet vagus-containers")


def test_routes_command_can_show_and_remove_the_snat_rules_for_containers(network):
    def states(config):
        with network.node.inside():
            return [line.state for line in changes.list_changes(config) if line.setting == "cluster.snat_containers"]

    network.shell(DOCKER)
    assert (states(CONFIG), states(PROTECTED)) == ([], ["missing"])
    network.check(PROTECTED)
    assert (states(CONFIG), states(PROTECTED)) == (["left-over"], ["ok"])
    with network.node.inside():
        assert changes.clear(PROTECTED) == ["nftables table vagus-containers, 3 rules"]
    assert "vagus" not in network.shell("nft list tables")


@pytest.mark.parametrize(("rules", "blamed"), BLOCKING.values(), ids=BLOCKING)
def test_rule_that_blocks_forwarding_over_the_backup_is_named_with_a_fix_that_works(network, rules, blamed):
    network.shell(rules)
    assert network.forwards_both_ways()
    [finding] = network.check_prefix()
    assert (finding.code, finding.networks, finding.path) == ("forwarding-blocked", INNER_NETWORK[:1], "backup")
    assert str(finding.rule) == blamed

    network.route_via("wg0")
    assert not network.forwards_both_ways(timeout_s=0.2)
    network.shell(findings.describe(CONFIG, finding).remedy.split("`")[1].replace("sudo ", ""))
    assert network.check_prefix() == []
    assert network.forwards_both_ways()


@pytest.mark.parametrize("rules", ADMITTING.values(), ids=ADMITTING)
def test_a_firewall_that_forwards_on_both_paths_needs_no_warning(network, rules):
    network.shell(rules)
    assert network.check_prefix() == []
    network.route_via("wg0")
    assert network.forwards_both_ways()


def test_agent_still_warns_about_blocked_forwarding_while_tailscale_is_down(network):
    network.shell("iptables -P FORWARD DROP; ip link delete tailscale0")
    assert summarize(network.check_prefix()) == [("forwarding-blocked", INNER_NETWORK[0])]


def test_agent_warns_if_the_firewall_forwards_container_traffic_only_to_tailscale(network):
    network.shell(f"{DOCKER}; {TAILSCALE}{REPLIES}iptables -P FORWARD DROP")
    assert summarize(network.check(PROTECTED)) == [("forwarding-blocked", INNER_NETWORK[0])]
    network.shell("iptables -A FORWARD -i br0 -j ACCEPT")
    assert network.check(PROTECTED) == []


def test_agent_warns_if_a_subnet_needs_ip_forwarding_but_forwarding_is_off(network):
    network.node.sysctl("net.ipv4.ip_forward", 0)
    assert summarize(network.check_prefix()) == [("forwarding-off", INNER_NETWORK[0])]
    assert network.check(prefixes={"b": (ip_network("172.17.0.1/32"),)}) == [], "this address needs no forwarding"


def test_agent_warns_if_tailscale_masquerades_traffic_to_a_subnet_but_the_backup_does_not(network):
    assert summarize(network.check_prefix(tailscale_snat=True)) == [("forwarding-return-route", INNER_NETWORK[0])]
    network.shell(nat_table("iifname wg0 oifname br0 masquerade"))
    assert network.check_prefix(tailscale_snat=True) == []


@pytest.mark.parametrize(
    ("sshd_config", "listens", "code"),
    [
        ("", None, "tailscale-ssh-only"),
        ("", ("0.0.0.0", 22), "tailscale-ssh"),
        ("", ("127.0.0.1", 22), "tailscale-ssh-only"),
        ("#Port 2222\n", ("0.0.0.0", 2222), "tailscale-ssh-only"),
        ("Port 2222\r\n", ("0.0.0.0", 2222), "tailscale-ssh"),
        ("ListenAddress 172.17.0.1:2222\n", ("172.17.0.1", 2222), "tailscale-ssh"),
    ],
)
def test_agent_warns_if_tailscale_ssh_is_the_only_way_to_log_in(network, tmp_path, sshd_config, listens, code):
    (tmp_path / "etc/ssh/sshd_config.d").mkdir(parents=True)
    (tmp_path / "etc/ssh/sshd_config.d/local.conf").write_text(sshd_config)
    with network.node.inside(), socket.socket() as server:
        if listens:
            server.bind(listens)
            server.listen()
        assert [finding.code for finding in tailscale_ports.findings(TailscaleServices(ssh=True), tmp_path)] == [code]


@pytest.mark.parametrize("tailscale_comes_first", [True, False])
def test_agent_reports_a_published_port_that_sees_another_client_address_on_the_backup(network, tailscale_comes_first):
    network.shell(f"""{DOCKER}; {TAILSCALE}
        iptables -t nat -A POSTROUTING -m mark --mark 0x40000/0xff0000 -j MASQUERADE
        iptables -t nat -A PREROUTING -d {OWN[0]} -p tcp --dport {PORT} -j DNAT --to {INNER[0]}
        iptables {"-A" if tailscale_comes_first else "-I"} FORWARD -d {INNER[0]} -p tcp --dport {PORT} -j ACCEPT""")

    def client_address(device):
        network.route_via(device)
        with network.inner.socket(socket.AF_INET) as listener, network.peer.socket(socket.AF_INET) as client:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((INNER[0], PORT))
            listener.listen()
            client.settimeout(DEFAULT_TIMEOUT_S)
            client.connect((OWN[0], PORT))
            server, (address, _) = listener.accept()
            server.close()
        return address

    check = FirewallCheck()
    assert (client_address("tailscale0") != client_address("wg0")) == tailscale_comes_first
    expected = [("client-address", (INNER_NETWORK[0],))] * tailscale_comes_first
    # The finding must outlast the connection's conntrack entry.
    for _ in range(2):
        assert [(each.code, each.networks) for each in network.check(PROTECTED, check, tailscale_snat=True)] == expected
        network.shell("conntrack -F")
    assert network.check(PROTECTED, check, tailscale_snat=False) == []
