"""Tests how the kernel copies packets, checks the copies and drops duplicates."""

from __future__ import annotations

import socket
import time
from contextlib import ExitStack, closing, suppress
from ipaddress import ip_network

import pytest

from contract.agent.failover.copies.pair import (
    ALWAYS_PORT,
    PORT,
    PROBE_PORT,
    both_versions,
    gets_through,
    open_flow,
    received,
    send_until_copied,
    tcp_pair,
)
from contract.netns import Netns
from vagus_agent.failover.copies import table
from vagus_agent.failover.copies.notifications import ANSWER_MISSING, DOUBT, FIRST_PACKET, IPV6_COPY, NotificationSocket
from vagus_agent.failover.copies.plan import CopyRoute, TableLayout
from vagus_lab.polling import until


@both_versions
def test_one_way_stream_keeps_flowing_after_a_cut_once_a_probe_is_lost(nodes, version):
    a, b = nodes
    sender, receiver = a.udp(PORT, version), b.udp(PORT, version)
    sender.send(b"before")
    assert receiver.recv(100) == b"before"
    b.lose_incoming()
    a.copy(probe_lost=True)
    until(lambda: gets_through(sender, receiver))
    counts = b.counts()
    assert counts.first > counts.late == 0


@both_versions
def test_tcp_connection_carries_a_large_transfer_after_a_cut(nodes, version):
    a, b = nodes
    client, server = tcp_pair(a, b, version=version)
    a.lose_incoming()
    b.lose_incoming()
    # Send several times the budget for copies that the peer has not asked for.
    for block in range(100):
        client.sendall(bytes([block]) * 20_000)
        with server.makefile("rb") as stream:
            assert stream.read(20_000) == bytes([block]) * 20_000
    assert a.counts().sent_bytes >= 2_000_000


def test_ping_keeps_working_after_a_cut(nodes):
    a, b = nodes
    a.netns.sysctl("net.ipv4.ping_group_range", "0 0")
    with a.netns.inside(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP) as ping:
        ping.connect((b.addresses[4], 0))
        sequence = iter(range(65536))

        def answered():
            ping.send(b"\x08\0\0\0\0\0" + next(sequence).to_bytes(2))
            return bool(received(ping))

        until(answered)
        a.lose_incoming()
        b.lose_incoming()
        received(ping)
        a.copy(probe_lost=True)
        until(answered)


def test_node_that_hears_nothing_asks_its_peer_for_copies(nodes):
    a, b = nodes
    at_a, at_b = open_flow(a, b)
    b.lose_incoming()
    b.copy(probe_lost=True)
    assert not gets_through(at_a, at_b)
    assert a.counts().sent == 0
    until(lambda: at_b.send(b"anyone there?") and gets_through(at_a, at_b))


@both_versions
def test_always_copied_port_loses_and_repeats_no_datagram(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT, version)
    before = b.counts()
    # Equal datagrams must not be mistaken for copies of each other.
    for number in range(40):
        if number == 20:
            b.lose_incoming()
        sender.send(b"data")
        assert receiver.recv(100) == b"data"
    assert received(receiver) == []
    after = b.counts()
    assert (after.first - before.first) - (after.late - before.late) == 20


def test_only_one_twin_is_delivered_when_two_cpus_check_both_at_once(nodes):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT)
    # Remove the first check for an earlier twin. In a race, that check finds nothing on either CPU.
    for chain in ("from/a", "check-copy"):
        listing = b.netns.run("nft", "--handle", f"list chain ip vagus-copies {chain}").splitlines()
        checks = [line.split()[-1] for line in listing if "@seen-" in line and "@seen-either" not in line]
        assert len(checks) == 2
        for handle in checks:
            b.netns.run("nft", f"delete rule ip vagus-copies {chain} handle {handle}")
    datagrams = [bytes([number]) for number in range(5)]
    for datagram in datagrams:
        sender.send(datagram)
        assert receiver.recv(100) == datagram
    assert received(receiver) == []


def test_copy_that_arrives_after_its_original_is_dropped(nodes):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT)
    # This rate limit lets the first datagram pass, and delays the copies of the others by 10 ms each.
    a.netns.run("sh", "-c", "tc qdisc add dev standby root tbf rate 800kbit burst 1100 limit 100000")
    datagrams = [bytes([number]) * 1000 for number in range(5)]
    for datagram in datagrams:
        sender.send(datagram)
    until(lambda: "backlog 0b" in a.netns.run("tc", "-s", "qdisc", "show", "dev", "standby"))
    assert [receiver.recv(2000) for _ in datagrams] == datagrams
    assert received(receiver) == []


@pytest.mark.parametrize(("version", "level", "option"), [(4, 0, socket.IP_RECVTOS), (6, 41, socket.IPV6_RECVTCLASS)])
def test_application_does_not_see_the_marks(nodes, version, level, option):
    a, b = nodes
    sender, receiver = a.udp(ALWAYS_PORT, version), b.udp(ALWAYS_PORT, version)
    receiver.setsockopt(level, option, 1)
    # The first datagram is delivered as an original, and the second as a copy.
    for datagram in (b"1", b"2"):
        sender.send(datagram)
        data, [(_, _, traffic_class)], _, _ = receiver.recvmsg(100, 100)
        assert (data, any(traffic_class)) == (datagram, False)
        b.lose_incoming()


def test_replies_to_a_translated_destination_get_through_as_copies(nodes):
    a, b = nodes
    # kube-proxy translates a service's address like this. NAT then rewrites the source of each reply.
    rule = f"ip daddr 10.43.0.1 dnat to {b.addresses[4]}"
    a.netns.run("nft", f"table ip proxy {{ chain out {{ type nat hook output priority -100; {rule}; }}; }}")
    a.netns.ip("route add 10.43.0.1 dev primary")
    client, server = a.udp(PORT), b.udp(PORT)
    client.connect(("10.43.0.1", PORT))
    until(lambda: gets_through(client, server))
    until(lambda: gets_through(server, client))
    a.lose_incoming()
    b.copy(probe_lost=True)
    until(lambda: gets_through(server, client))


def test_forwarded_traffic_is_copied_and_checked(nodes):
    a, b = nodes
    with closing(Netns()) as near, closing(Netns()) as far, ExitStack() as stack:
        for node, host in ((a, near), (b, far)):
            node.netns.ip(f"link add lan up type veth peer eth0 netns {host.path}")
            node.netns.ip(f"addr add 192.168.{node.number}.1/24 dev lan")
            host.ip("link set eth0 up", f"addr add 192.168.{node.number}.2/24 dev eth0")
            host.ip(f"route add default via 192.168.{node.number}.1")
        old, new, receiver = (
            stack.enter_context(host.socket(socket.AF_INET, socket.SOCK_DGRAM)) for host in (near, near, far)
        )
        receiver.bind(("", PORT))
        for sender in (old, new):
            sender.connect(("192.168.2.2", PORT))
        until(lambda: gets_through(old, receiver))
        b.lose_incoming()
        received(receiver)
        a.copy(probe_lost=True)
        until(lambda: gets_through(old, receiver))
        received(receiver)
        send_until_copied(a, new, 5)
        assert received(receiver) == []


@both_versions
@pytest.mark.parametrize("port", [PORT, ALWAYS_PORT])
def test_flow_that_the_primary_refuses_does_not_get_through_as_a_copy(nodes, port, version):
    a, b = nodes
    open_flow(a, b, PORT + 1, version)
    b.refuse(f"udp dport {port}")
    sender, receiver = a.udp(port, version), b.udp(port, version)
    send_until_copied(a, sender, 10)
    assert received(receiver) == []


def test_flow_that_only_the_standby_has_admitted_does_not_get_through_as_a_copy(nodes):
    a, b = nodes
    b.refuse(f"udp dport {PORT}")
    sender, receiver = a.udp(PORT), b.udp(PORT)
    failover = f"{b.addresses[4]} via 10.2.0.2 metric 0"
    a.netns.ip(f"route add {failover}")
    until(lambda: gets_through(sender, receiver))
    a.netns.ip(f"route del {failover}")
    received(receiver)
    send_until_copied(a, sender, 10)
    assert received(receiver) == []


@both_versions
def test_running_flow_stops_when_the_working_primary_starts_to_refuse_it(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT, version)
    probes, _ = open_flow(a, b, PROBE_PORT, version)
    b.refuse(f"udp dport {ALWAYS_PORT}")
    until(lambda: probes.send(b"probe") and not gets_through(sender, receiver))
    send_until_copied(a, sender, 10)
    assert received(receiver) == []
    b.netns.run("nft", "flush chain inet host input")
    sender.send(b"allowed again")
    assert receiver.recv(100) == b"allowed again"
    b.lose_incoming()
    sender.send(b"copied again")
    assert receiver.recv(100) == b"copied again"


def test_vxlan_packets_from_a_new_source_port_get_through_as_copies(nodes):
    a, b = nodes
    old, new, receiver = (
        node.stack.enter_context(node.netns.socket(socket.AF_INET, socket.SOCK_DGRAM)) for node in (a, a, b)
    )
    receiver.bind(("", 8472))
    for sender in (old, new):
        sender.connect((b.addresses[4], 8472))
    until(lambda: gets_through(old, receiver))
    b.lose_incoming()
    a.copy(probe_lost=True)
    until(lambda: gets_through(new, receiver))


def test_flow_stays_admitted_while_the_primary_is_dead(nodes):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT)
    b.lose_incoming()
    # Send for longer than a flow stays admitted on a working path.
    end = time.monotonic() + 5
    while time.monotonic() < end:
        sender.send(datagram := str(time.monotonic_ns()).encode())
        assert receiver.recv(100) == datagram
        time.sleep(0.05)


def test_probes_and_new_connections_are_not_copied(nodes):
    a, b = nodes
    probes, _ = open_flow(a, b, PROBE_PORT)
    b.lose_incoming()
    send_until_copied(a, a.udp(PORT), 1)
    before = a.counts().sent
    probes.send(b"probe")
    with a.netns.socket(socket.AF_INET) as client, suppress(BlockingIOError):
        client.setblocking(False)
        client.connect((b.addresses[4], ALWAYS_PORT))
    assert a.counts().sent == before


def test_copies_that_the_peer_has_not_asked_for_are_limited(nodes):
    a, b = nodes
    sender, _ = a.udp(PORT), b.udp(PORT)
    send_until_copied(a, sender, 1)
    started = time.monotonic()
    for _ in range(5000):
        sender.send(bytes(1000))
    assert 200_000 < a.counts().sent_bytes < 270_000 + 8000 * (time.monotonic() - started)


def test_packets_too_large_for_the_standby_are_not_copied(nodes):
    a, b = nodes
    a.copy(mtu=1280)
    sender, _ = a.udp(ALWAYS_PORT), b.udp(ALWAYS_PORT)
    for size in (1280, 1281):
        sender.send(bytes(size - 28))
    assert a.counts()[:2] == (1, 1280)


def test_turning_copies_off_keeps_the_counters(nodes):
    a, b = nodes
    sender, _ = open_flow(a, b, ALWAYS_PORT)
    before = a.counts()
    a.copy(enabled=False)
    sender.send(b"alone")
    assert a.counts() == before
    assert before.sent == 1


def test_kernel_reports_which_peer_does_not_answer_on_which_path(nodes):
    a, b = nodes
    with a.netns.inside(), closing(NotificationSocket(PROBE_PORT)) as doubts:
        sender, _ = a.udp(PORT), b.udp(PORT)
        assert until(lambda: sender.send(b"data") and list(doubts.read())) == [(DOUBT, "b", "first")]
        with pytest.raises(OSError, match="NFLOG group 5180"):
            NotificationSocket(PROBE_PORT)


def test_kernel_reports_that_tcp_data_needs_an_answer(nodes):
    a, b = nodes
    client, _ = tcp_pair(a, b)
    b.copy(enabled=False)
    a.lose_incoming()
    with a.netns.inside(), closing(NotificationSocket(PROBE_PORT)) as doubts:
        assert until(lambda: client.send(b"data") and list(doubts.read()))[0] == (ANSWER_MISSING, "b", "first")


def test_answer_that_cannot_have_arrived_yet_is_not_reported_as_missing(nodes):
    a, b = nodes
    a.copy(round_trip_ms=600_000)
    client, _ = tcp_pair(a, b)
    b.copy(enabled=False)
    a.lose_incoming()
    with a.netns.inside(), closing(NotificationSocket(PROBE_PORT)) as doubts:
        assert until(lambda: client.send(b"data") and list(doubts.read()))[0] == (DOUBT, "b", "first")


def test_first_packet_after_an_unanswered_one_does_not_wake_the_agent(nodes):
    a, b = nodes
    with a.netns.inside(), closing(NotificationSocket(PROBE_PORT)) as doubts:
        sender, _ = a.udp(PORT), b.udp(PORT)
        sender.send(b"needs no answer")
        time.sleep(0.3)
        sender.send(b"next request")
        assert list(doubts.read()) == []


def test_kernel_reports_only_the_first_packet_of_a_pair_that_may_sleep(nodes):
    a, b = nodes
    a.copy(may_sleep=True)
    with a.netns.inside(), closing(NotificationSocket(PROBE_PORT)) as notifications:
        sender, _ = a.udp(PORT), b.udp(PORT)
        sender.send(b"first")
        assert until(lambda: list(notifications.read())) == [(FIRST_PACKET, "b", "first")]
        assert until(lambda: sender.send(b"next") and list(notifications.read())) == [(DOUBT, "b", "first")]


def test_kernel_reports_that_it_copies_ipv6_packets(nodes):
    a, b = nodes
    with a.netns.inside(), closing(NotificationSocket(PROBE_PORT)) as notifications:
        open_flow(a, b, ALWAYS_PORT, 6)
        assert until(lambda: list(notifications.read())) == [(IPV6_COPY, "b", "first")]


def test_saved_ruleset_loads_on_a_host_whose_tunnels_do_not_exist_yet(nodes, tmp_path):
    a, b = nodes
    for version in (4, 6):
        open_flow(a, b, ALWAYS_PORT, version)
        send_until_copied(b, open_flow(a, b, PORT, version)[1], 3)
    b.copy(mtu=1280, probe_lost=True, round_trip_ms=80, lead_ms=10)
    assert a.addresses[6] in b.netns.run("nft", "--json", "list ruleset")
    saved = tmp_path / "nftables.conf"
    saved.write_text(b.netns.run("nft", "list ruleset"))
    assert a.addresses[6] in saved.read_text()
    with closing(Netns()) as rebooted:
        rebooted.run("nft", "-f", str(saved))
        assert "table inet host" in rebooted.run("nft", "list tables")


def test_table_for_a_large_fleet_loads():
    peers = {
        f"node-{n}": (ip_network(f"10.118.0.{n}"), ip_network(f"10.42.{n}.0/24"), ip_network(f"fd76::{n}"))
        for n in range(1, 200)
    }
    layout = TableLayout((4, 6), ("one", "two", "three"), peers, PROBE_PORT)
    with closing(Netns()) as netns, netns.inside():
        table.install(layout)
        table.set_copying(layout, dict.fromkeys(peers, (CopyRoute("first", "one", "second", 1, 1280),)), [ALWAYS_PORT])
        assert table.read_counts(layout).keys() == peers.keys()
        table.remove()
        assert netns.run("nft", "list ruleset") == ""
