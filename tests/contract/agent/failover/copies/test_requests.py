"""Tests on the real kernel that only unanswered requests reach the agent, and that sending them again works.

A veth pair delivers a packet, and the kernel's answer to it, before the call that sends it returns.
"""

from __future__ import annotations

import select
import socket
from contextlib import closing

import pytest

from contract.agent.failover.copies.pair import FAMILIES, PORT, PROBE_PORT, both_versions, configure, received
from contract.netns import Netns
from vagus_agent.failover.copies.notifications import NotificationSocket
from vagus_agent.failover.copies.plan import UNANSWERED_BURST, CopyRoute
from vagus_agent.failover.copies.requests import RequestSocket
from vagus_agent.failover.resend.repeat import send_again
from vagus_lab.polling import DEFAULT_TIMEOUT_S

QUERY = b"\x12\x34\x01\x00\x00\x01" + bytes(6) + b"\x04hosts\0\0\x01\0\x01"
UPDATE = QUERY[:2] + b"\x28" + QUERY[3:]
CLIENT_TTL = 77
# The agent does not read a table with this prefix, and so does not take the rule for the owner's.
NO_RETRY = f"""table inet vagus-retries {{
  chain output {{
    type filter hook output priority 0
    ip ttl {CLIENT_TTL} tcp flags == syn drop
    ip6 hoplimit {CLIENT_TTL} tcp flags == syn drop
  }}
}}"""
DOCKER = """table ip docker {{
  chain services {{ type nat hook prerouting priority -100; ip daddr 10.43.0.1 dnat to {peer}; }}
  chain out {{ type nat hook postrouting priority 100; meta l4proto tcp iifname docker0 snat to {own}:61000-62000; }}
  chain user {{ }}
  chain forward {{
    type filter hook forward priority 0; policy drop
    ct state established accept
    jump user
    iifname docker0 accept
  }}
}}"""


@pytest.fixture
def reports(nodes):
    a, b = nodes
    with a.netns.inside():
        requests = RequestSocket()
        requests.watch(a.layout, b.name, [CopyRoute("first", "primary", "second", 0, 1500, round_trip_ms=200)])
    with closing(requests):
        yield requests


def next_reports(reports):
    assert select.select([reports], [], [], DEFAULT_TIMEOUT_S)[0]
    return list(reports.read())


def family(address):
    return FAMILIES[6 if ":" in address else 4]


def listen(node, address):
    server = node.stack.enter_context(node.netns.socket(family(address)))
    server.bind((address, PORT))
    server.listen(1000)


def dial(node, address, port=PORT, netns=None):
    client = node.stack.enter_context((netns or node.netns).socket(family(address)))
    option = (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS) if ":" in address else (socket.IPPROTO_IP, socket.IP_TTL)
    client.setsockopt(*option, CLIENT_TTL)
    client.setblocking(False)
    client.connect_ex((address, port))
    return client


def is_connected(client):
    return client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\x01"


def move_and_resend(a, b, requests, client_netns=None):
    """Move both routes to the standby. TCP's own retries are dropped, so only the resent SYN can connect."""
    (client_netns or a.netns).run("nft", NO_RETRY)
    for node in (a, b):
        configure(
            node.netns, *(f"route del {each} metric 1" for each in (*node.peer.addresses.values(), node.peer.lan))
        )
    with a.netns.inside():
        send_again(requests, "standby")


def add_container(node):
    """Return the namespace of a container, whose connections get the node's service address."""
    container = node.stack.enter_context(closing(Netns()))
    configure(
        node.netns,
        f"link add docker0 type veth peer eth0 netns {container.path}",
        "addr add 172.17.0.1/16 dev docker0",
        "link set docker0 up",
    )
    configure(container, "addr add 172.17.0.2/16 dev eth0", "link set eth0 up", "route add default via 172.17.0.1")
    node.netns.ip("route add 10.43.0.0/16 dev docker0")
    node.netns.run("nft", DOCKER.format(own=node.addresses[4], peer=node.peer.addresses[4]))
    return container


@both_versions
@pytest.mark.parametrize("lost", ["syn", "answer"])
def test_lost_handshake_is_reported_and_completes_when_the_syn_is_sent_again(nodes, reports, version, lost):
    a, b = nodes
    listen(b, b.addresses[version])
    (b if lost == "syn" else a).lose_incoming()
    client = dial(a, b.addresses[version])
    [request] = next_reports(reports)
    assert (request.peer, request.path, request.is_syn, is_connected(client)) == ("b", "first", True, False)
    move_and_resend(a, b, [request])
    assert is_connected(client)


@both_versions
def test_answered_and_refused_requests_never_reach_the_agent(nodes, reports, version):
    a, b = nodes
    address = b.addresses[version]
    listen(b, address)
    b.netns.run("nft", f"add rule inet host input tcp dport {PORT + 2} reject with icmpx admin-prohibited")
    # TCP would retry after this refusal, and a later one would count as an answer to the last query.
    dial(a, address, PORT + 2).close()
    dial(a, address, PORT + 1)
    assert all(is_connected(dial(a, address)) for _ in range(300))
    resolver, server = a.udp(53, version), b.udp(53, version)
    resolver.send(QUERY)
    server.send(server.recv(100))
    # This query is lost, and has the longest timeout. Any report about the packets above would come before it.
    resolver.send(QUERY + b"last")
    [request] = next_reports(reports)
    assert request.data.endswith(b"last")


def test_healthy_connection_after_unanswered_datagrams_causes_no_notification(nodes, reports):
    a, b = nodes
    listen(b, b.addresses[4])
    sender, _ = a.udp(PORT), b.udp(PORT)
    sender.send(b"one")
    sender.send(b"two")
    # Wait for a report that takes longer than the pause before the rules notify. It concerns IPv6, not this address.
    b.udp(53, 6)
    a.udp(53, 6).send(QUERY)
    next_reports(reports)
    with a.netns.inside(), closing(NotificationSocket(PROBE_PORT)) as notifications:
        assert is_connected(dial(a, b.addresses[4]))
        assert list(notifications.read()) == []


def test_port_scan_gets_few_reports(nodes, reports):
    a, b = nodes
    b.lose_incoming()
    for port in range(1000, 1500):
        dial(a, b.addresses[4], port).close()
    a.udp(53).send(QUERY)
    syns = 0
    while (batch := next_reports(reports))[0].is_syn:
        syns += len(batch)
    assert UNANSWERED_BURST <= syns < 100


@both_versions
def test_of_all_datagrams_only_a_dns_query_is_sent_again(nodes, reports, version):
    a, b = nodes
    resolver, server = a.udp(53, version), b.udp(53, version)
    b.lose_incoming()
    a.udp(PORT, version).send(QUERY)
    for other in (UPDATE, b"ab\0", b"\x04\0\0\0" + bytes(range(1, 29))):
        resolver.send(other)
    resolver.send(QUERY)
    [request] = next_reports(reports)
    move_and_resend(a, b, [request])
    assert (request.is_syn, received(server)) == (False, [QUERY])


@pytest.mark.parametrize("target", ["10.118.0.2", "10.43.0.1"], ids=["peer", "translated service"])
def test_container_behind_nat_gets_its_connection(nodes, reports, target):
    a, b = nodes
    container = add_container(a)
    listen(b, b.addresses[4])
    b.lose_incoming()
    client = dial(a, target, netns=container)
    move_and_resend(a, b, next_reports(reports), container)
    assert is_connected(client)


@pytest.mark.parametrize("addresses", [("10.42.0.1", "10.42.0.2"), ("fd42::1", "fd42::2")], ids=["4", "6"])
def test_connection_inside_vxlan_is_completed(nodes, reports, addresses):
    a, b = nodes
    for node, own, other in ((a, *addresses), (b, *addresses[::-1])):
        ends = f"local {node.addresses[4]} remote {node.peer.addresses[4]}"
        configure(
            node.netns,
            f"link add flannel.1 address 02:00:00:00:42:0{node.number} type vxlan id 1 {ends} dstport 8472 udpcsum",
            f"addr add {own}/24 dev flannel.1" + " nodad" * (":" in own),
            "link set flannel.1 up",
            f"neigh add {other} lladdr 02:00:00:00:42:0{node.peer.number} dev flannel.1",
        )
    listen(b, addresses[1])
    assert is_connected(dial(a, addresses[1]))
    b.lose_incoming()
    client = dial(a, addresses[1])
    [request] = next_reports(reports)
    move_and_resend(a, b, [request])
    assert is_connected(client)


@pytest.mark.parametrize(
    ("where", "rule"),
    [
        ("container", f"add rule ip docker user oifname standby tcp dport {PORT} drop"),
        ("container", "add rule ip docker user oifname standby meta length 1-2000 drop"),
        ("container", 'add rule ip docker user iifname . oifname { "docker0" . "standby" } drop'),
        ("container", "add rule ip docker user rt ip nexthop 10.2.0.2 drop"),
        ("container", "add rule inet host cut iifname docker0 fib daddr oifname standby drop"),
        ("sender", f"add rule inet host mangle oifname standby ip ttl {CLIENT_TTL} drop"),
        (
            "sender",
            f"add rule inet host mangle oifname standby ip ttl {CLIENT_TTL} mark set 5\n"
            "add rule inet host output mark 5 drop",
        ),
        ("sender", "add rule inet host output oifname standby ct state new drop"),
        ("sender", f"add rule inet host output oifname standby ip ttl {CLIENT_TTL} drop"),
        ("receiver", "add rule inet host input iifname standby tcp flags == syn drop"),
    ],
)
def test_resent_syn_passes_no_rule_that_stops_the_programs_own_retry(nodes, reports, where, rule):
    a, b = nodes
    netns = add_container(a) if where == "container" else None
    a.netns.run("nft", "add chain inet host output { type filter hook output priority 0; }")
    a.netns.run("nft", "add chain inet host mangle { type route hook output priority -150; }")
    (b if where == "receiver" else a).netns.run("nft", rule)
    b.netns.run("nft", f"add rule inet host input iifname standby tcp dport {PORT} counter")
    listen(b, b.addresses[4])
    b.lose_incoming()
    client = dial(a, b.addresses[4], netns=netns)
    move_and_resend(a, b, next_reports(reports), netns)
    assert not is_connected(client)
    assert "counter packets 0 " in b.netns.run("nft", "list chain inet host input")
