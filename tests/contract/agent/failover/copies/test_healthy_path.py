"""Tests that packets are copied only on evidence, and that a needless copy harms nobody."""

from __future__ import annotations

import socket
import time

import pytest

from contract.agent.failover.copies.pair import (
    ALWAYS_PORT,
    both_versions,
    gets_through,
    open_flow,
    received,
    send_until_copied,
    tcp_pair,
)
from vagus_lab.polling import until

AN_HOUR_MS = 3_600_000


def vxlan_tcp(flags):
    ethernet, ip = bytes(12) + b"\x08\x00", b"\x45" + bytes(8) + b"\x06" + bytes(10)
    return bytes(8) + ethernet + ip + bytes(13) + bytes([flags]) + bytes(6)


def stream(sender, receiver, seconds, *, answered, request=b"request"):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        sender.send(request)
        for _ in received(receiver) if answered else ():
            receiver.send(b"answer")
        time.sleep(0.005)


def stop_answers_until_copied(node, sender, receiver):
    """Run a stream whose answers stop. A pause of the test's own process makes it no stream, so it may be repeated."""

    def is_copied():
        stream(sender, receiver, 0.4, answered=True)
        stream(sender, receiver, 0.5, answered=False)
        return node.counts().sent

    return until(is_copied)


def retransmissions(client):
    # The third byte of struct tcp_info is tcpi_retransmits.
    return client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 3)[2]


@both_versions
@pytest.mark.parametrize(("burst", "pause_s"), [(1, 0.005), (1, 0.1), (20, 0.25)])
def test_datagrams_without_answers_are_not_copied(nodes, version, burst, pause_s):
    a, b = nodes
    sender, _ = open_flow(a, b, version=version)
    for _ in range(round(0.75 / pause_s)):
        for _ in range(burst):
            sender.send(b"counter:1|c")
        time.sleep(pause_s)
    assert a.counts().sent == 0


def test_conversation_with_pauses_is_not_copied(nodes):
    a, b = nodes
    sender, receiver = open_flow(a, b)
    for pause_s in (0.08, 0.15, 0.3):
        stream(sender, receiver, 0.3, answered=True)
        time.sleep(pause_s)
    assert (a.counts().sent, b.counts().sent) == (0, 0)


@both_versions
def test_stream_whose_answers_end_is_copied_once_and_not_again(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, version=version)
    copies = stop_answers_until_copied(a, sender, receiver)
    stream(sender, receiver, 0.4, answered=True)
    stream(sender, receiver, 0.3, answered=False)
    assert a.counts().sent == copies
    assert b.counts().first == 0


def test_answers_that_keep_pausing_cause_copies_only_once(nodes):
    a, b = nodes
    sender, receiver = open_flow(a, b)
    # If this process stalled, b would raise an alarm of its own.
    b.copy(enabled=False)

    def copies_after_a_pause():
        # Reading the counters can take long enough to end the stream, so each round begins a new one.
        for seconds, answered in ((0.4, True), (0.12, False), (0.4, True)):
            stream(sender, receiver, seconds, answered=answered)
        return a.counts().sent

    copies = until(copies_after_a_pause, every_s=0.001)
    assert [copies_after_a_pause() for _ in range(3)] == [copies] * 3


def test_alarm_is_not_false_if_the_peer_answers_with_copies_only(nodes):
    a, b = nodes
    at_a, at_b = open_flow(a, b)
    a.netns.run("nft", f"add element ip vagus-copies false-alarm {{ {b.addresses[4]} timeout 1h }}")
    a.lose_incoming()
    send_until_copied(b, at_b, 1)
    until(lambda: gets_through(at_b, at_a))
    assert b.addresses[4] not in a.netns.run("nft", "list set ip vagus-copies false-alarm")


def test_steady_tcp_data_is_copied_at_once_even_after_a_false_alarm(nodes):
    a, b = nodes
    sender, receiver = open_flow(a, b, 8472)
    a.netns.run("nft", f"add element ip vagus-copies false-alarm {{ {b.addresses[4]} timeout 1h }}")
    # Disable the other evidence, which is that a single packet's acknowledgement is overdue.
    a.netns.run("nft", "insert rule ip vagus-copies data/b update @heard-tcp { ip daddr . oifname }")
    b.copy(enabled=False)

    def is_copied():
        stream(sender, receiver, 0.4, answered=True, request=vxlan_tcp(0x18))
        stream(sender, receiver, 0.15, answered=False, request=vxlan_tcp(0x18))
        return a.counts().sent

    assert until(is_copied)


def test_stream_of_datagrams_and_answers_keeps_flowing_after_a_cut(nodes):
    a, b = nodes
    sender, receiver = open_flow(a, b)
    b.netns.run(
        "nft",
        """add set inet host dead { type iface_index; flags dynamic; }
        add rule inet host cut udp dport 9 add @dead { iif } drop; add rule inet host cut iif @dead drop""",
    )
    trigger = a.udp(9)

    def is_answered_after_cut():
        b.netns.run("nft", "flush set inet host dead")
        a.netns.run("nft", "flush set ip vagus-copies false-alarm")
        stream(sender, receiver, 0.4, answered=True)
        # A datagram starts the cut, because running `nft` now would pause the stream.
        trigger.send(b"cut")
        stream(sender, receiver, 0.6, answered=True)
        received(sender)
        stream(sender, receiver, 0.02, answered=True)
        return received(sender)

    until(is_answered_after_cut)
    assert b.counts().first > b.counts().late == 0


def test_tcp_data_is_not_overdue_before_the_round_trip_has_passed(nodes):
    a, b = nodes
    client, server = tcp_pair(a, b)
    a.copy(round_trip_ms=AN_HOUR_MS)
    b.lose_incoming()
    client.send(b"request")
    until(lambda: retransmissions(client) >= 2)
    assert a.counts().sent == 0
    a.netns.run("nft", "flush set ip vagus-copies not-due")
    assert server.recv(100) == b"request"


def test_tcp_data_becomes_overdue_although_datagrams_keep_arriving(nodes):
    a, b = nodes
    client, server = tcp_pair(a, b)
    at_a, at_b = open_flow(a, b)
    b.lose_incoming()
    client.send(b"request")
    assert until(lambda: gets_through(at_b, at_a) and received(server), every_s=0.005) == [b"request"]


def test_slow_flow_is_copied_while_only_copies_arrive_from_its_destination(nodes):
    a, b = nodes
    at_a, at_b = open_flow(a, b)
    b.lose_incoming()

    def is_copied_without_a_request():
        send_until_copied(a, at_a, 10)
        b.netns.run("nft", "flush set ip vagus-copies asked")
        at_b.send(b"slow")
        return b.counts().sent

    until(is_copied_without_a_request)


@pytest.mark.parametrize(("flags", "copied"), [(0x18, True), (0x10, False)], ids=["data", "acknowledgement"])
def test_tcp_data_inside_vxlan_needs_an_answer(nodes, flags, copied):
    a, b = nodes
    sender, _ = a.udp(8472), b.udp(8472)
    for _ in range(2):
        sender.send(vxlan_tcp(flags))
        time.sleep(0.2)
    assert a.counts().sent == copied


@both_versions
def test_copied_datagram_is_not_delivered_while_its_original_may_still_arrive(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, version=version)
    b.copy(lead_ms=AN_HOUR_MS)
    b.lose_incoming()
    send_until_copied(a, sender, 30)
    assert received(receiver) == []
    b.netns.run("nft", f"flush set {'ip' if version == 4 else 'ip6'} vagus-copies expected")
    until(lambda: gets_through(sender, receiver))


@both_versions
def test_needless_copies_never_reach_a_udp_socket(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, version=version)
    b.copy(lead_ms=AN_HOUR_MS)
    send_until_copied(a, sender, 30)
    datagrams = received(receiver)
    assert len(set(datagrams)) == len(datagrams) >= 30
    assert b.counts().first == 0


@both_versions
def test_copies_do_not_reset_a_connection_to_a_server_that_is_bound_to_the_primary(nodes, version):
    a, b = nodes
    client, server = tcp_pair(a, b, ALWAYS_PORT, version, device="primary")
    a.netns.run("nft", "add rule inet host cut tcp flags & rst == rst counter")
    for _ in range(10):
        client.send(b"k")
        server.send(server.recv(1))
        assert client.recv(1) == b"k"
    assert b.counts().first >= 10
    assert "counter packets 0 " in a.netns.run("nft", "list chain inet host cut")


@both_versions
def test_connection_to_a_closed_socket_is_still_reset(nodes, version):
    a, b = nodes
    client, server = tcp_pair(a, b, ALWAYS_PORT, version)
    client.send(b"never read")
    server.recv(1)
    server.close()
    with pytest.raises(ConnectionResetError):
        client.recv(1)


@both_versions
def test_sender_gets_no_error_when_a_firewall_rejects_copies(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT, version)
    b.netns.run("nft", "add rule inet host input iifname standby reject")
    for _ in range(3):
        sender.send(b"data")
        assert receiver.recv(100) == b"data"
    assert sender.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0


@both_versions
def test_datagram_that_is_sent_in_fragments_is_not_copied(nodes, version):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT, version)
    before = a.counts().sent
    sender.send(bytes(1900))
    assert received(receiver) == [bytes(1900)]
    assert a.counts().sent == before


@pytest.mark.parametrize(
    ("version", "level", "ask", "option"),
    [
        (4, socket.IPPROTO_IP, 12, socket.IP_TTL),
        (6, socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT, socket.IPV6_UNICAST_HOPS),
    ],
)
def test_consecutive_twins_differ_in_their_ttl_unless_it_is_unusual(nodes, version, level, ask, option):
    a, b = nodes
    sender, receiver = open_flow(a, b, ALWAYS_PORT, version)
    receiver.setsockopt(level, ask, 1)

    def arrives_with(ttl):
        sender.setsockopt(level, option, ttl)
        sender.send(b"data")
        return receiver.recvmsg(100, 100)[1][0][2][0]

    ttls = [arrives_with(64) for _ in range(17)]
    assert len(set(ttls)) == 17
    assert 30 < min(ttls) < max(ttls) < 64
    assert [arrives_with(1), arrives_with(255)] == [1, 255]
