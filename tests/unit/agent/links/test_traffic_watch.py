"""Tests how the agent detects pairs with traffic from connections, tunnel byte counters and service checks."""

from __future__ import annotations

import asyncio
import os
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent.base.kernel.connections import SocketTraffic, TcpTotals
from vagus_agent.base.kernel.entries import PeerState
from vagus_agent.base.kernel.wireguard import WireGuardDevice
from vagus_agent.config import BrokerConfig, CheckConfig, Config, MqttConfig, Peer, ProbeConfig
from vagus_agent.links import own_traffic, traffic_watch
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_protocol.messages import Etcd, EtcdMember, LinkState

B, C = ip_address("10.118.0.2"), ip_address("10.118.0.3")
FLEET = replace(AGENT_CONFIG, peers=(Peer(name="b", addresses=(B,)), Peer(name="c", addresses=(C,))), checks=())


class TrafficHarness:
    """A fake host for `TrafficWatch`.

    `connections` maps the remote address of each connection to whether TCP is retransmitting; None makes the kernel
    query fail. `sent_bytes` holds the bytes sent to each peer.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, config: Config = FLEET) -> None:
        self.connections: dict[bytes, bool] | None = {}
        self.sent_bytes = {B: 0, C: 0}
        self.own_sockets: list[SocketTraffic] = []
        self.reports = 0
        self.links = {
            peer.name: [LinkMonitor(peer.name, path, 0.25, ProbeConfig(), 0.0, []) for path in ("overlay", "lte")]
            for peer in config.peers
        }
        self.watch = TrafficWatch(config, self.links)
        self.flows = {"w": 0, "l": 0}
        monkeypatch.setattr(traffic_watch, "list_connections", self._connected)
        monkeypatch.setattr(traffic_watch, "interface_totals", lambda: self.flows)
        monkeypatch.setattr(traffic_watch.wireguard, "read", self._read)

    def _connected(self, _selects: object) -> tuple[dict[bytes, bool], list[SocketTraffic]]:
        if self.connections is None:
            raise OSError("no such family")
        return self.connections, self.own_sockets

    def _read(self, interface: str, _timeout_s: float) -> WireGuardDevice:
        if interface == "l":
            raise OSError("not ours to ask")
        sent = dict.fromkeys(self.sent_bytes, 10**9 * self.reports) if interface == "w" else self.sent_bytes
        return WireGuardDevice(
            "",
            0,
            0,
            {str(address): PeerState(frozenset({ip_network(address)}), sent=sent[address]) for address in sent},
        )

    def poll(self, now: float) -> set[str]:
        return set(asyncio.run(self.watch.poll({"b": "overlay", "c": "overlay"}, now)))


def test_connection_counts_as_traffic_only_when_new_or_retransmitting(monkeypatch) -> None:
    harness = TrafficHarness(monkeypatch)
    assert harness.poll(0.0) == set()
    harness.connections = {C.packed: False, ip_address("192.0.2.1").packed: True}
    assert harness.poll(1.0) == {"c"}
    assert harness.poll(2.0) == set()
    assert harness.watch.connected == {"c"}
    harness.connections = {C.packed: True}
    assert harness.poll(3.0) == {"c"}


def test_any_open_connection_counts_as_traffic_if_the_tunnel_has_no_byte_counter(monkeypatch) -> None:
    harness = TrafficHarness(monkeypatch)
    del harness.sent_bytes[C]
    harness.connections = {C.packed: False}
    assert harness.poll(0.0) == harness.poll(1.0) == harness.poll(100.0) == {"c"}


@pytest.mark.parametrize(
    ("name", "url", "expected"),
    [
        ("k3s-1a2b3c4d", "https://10.118.0.3:2380", {"c"}),
        ("k3s-1a2b3c4d", "https://c.example.org:2380", {"c"}),
        ("c", "https://etcd-2.example.org:2380", {"c"}),
        ("c", "https://[broken", {"c"}),
        ("stranger", "https://192.0.2.1:2380", set()),
    ],
)
def test_agent_remembers_which_peers_are_etcd_members_when_etcd_stops(monkeypatch, name, url, expected) -> None:
    watch = TrafficHarness(monkeypatch).watch
    watch.update_etcd_members(Etcd(answering=True, members=(EtcdMember(id="1", name=name, peer_urls=(url,)),)))
    watch.update_etcd_members(Etcd(answering=False))
    assert watch.members == expected


def test_tunnel_bytes_count_as_traffic_unless_they_are_the_agents_own_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = TrafficHarness(monkeypatch)
    harness.poll(0.0)
    for second in range(1, 200):
        link, _ = harness.links["b"]
        link.sent, link.heard = link.sent + 4, link.heard + 4
        # Both peers' byte counters grow, but b's only by vagus's own probes and replies. From second 101 on, c gets
        # real traffic.
        wide = 2 * 1500 if second % 12 == 0 else 0
        link.wide.total_bytes += wide
        harness.sent_bytes[B] += 16 * 144 + wide
        harness.reports += 1
        harness.sent_bytes[C] += 8000 if second > 100 else 0
        assert harness.poll(float(second)) == ({"c"} if second > 100 else set())


@pytest.mark.parametrize(
    ("bytes_per_s", "segments_per_s"), [(1_500, 4), (1_200_000, 1_500)], ids=["reports", "download"]
)
def test_own_connections_are_not_traffic_and_do_not_hide_it(monkeypatch, bytes_per_s, segments_per_s) -> None:
    harness = TrafficHarness(monkeypatch)
    for second in range(30):
        harness.own_sockets = [SocketTraffic(b"1", C.packed, False, second * bytes_per_s, second * segments_per_s, 0)]
        harness.sent_bytes[C] = second * (bytes_per_s + 100 * segments_per_s) + (100_000 if second == 29 else 0)
        assert harness.poll(float(second)) == ({"c"} if second == 29 else set())


@pytest.mark.parametrize(("paths", "in_use"), [(("overlay",), set()), ((), {"c"})], ids=["monitored", "fails over"])
def test_retransmitted_report_is_a_sign_of_loss_but_speeds_up_only_a_pair_that_fails_over(
    monkeypatch, paths, in_use
) -> None:
    harness = TrafficHarness(monkeypatch, replace(FLEET, peers=(Peer(name="c", addresses=(C,), paths=paths),)))
    for now, (is_retransmitting, total, is_news) in enumerate(
        [(False, 0, False), (False, 1, True), (False, 1, False), (True, 2, True)]
    ):
        harness.own_sockets = [SocketTraffic(b"1", C.packed, is_retransmitting, 1000, 10, total)]
        assert harness.poll(now) == (in_use if is_retransmitting else set())
        assert harness.watch.retransmitted == ({"c"} if is_news else set())


def test_own_sockets_are_the_brokers_the_agents_and_downloads() -> None:
    config = replace(FLEET, mqtt=MqttConfig(brokers=(BrokerConfig(host="b", port=1883),)))
    is_own, agent, other = own_traffic.socket_filter(config), os.geteuid(), os.geteuid() + 1
    assert all((is_own(40000, 1883, agent), is_own(1883, 40000, other), is_own(40000, 8119, other)))
    assert not any((is_own(40000, 1883, other), is_own(40000, 443, agent)))


@pytest.mark.parametrize(("bytes_per_s", "detected_s"), [(2_000, 3), (800, 8), (300, None)])
def test_slower_streams_take_longer_to_count_as_traffic(monkeypatch, bytes_per_s, detected_s) -> None:
    harness = TrafficHarness(monkeypatch)
    harness.poll(0.0)
    active_seconds = []
    for second in range(1, 60):
        harness.sent_bytes[C] += bytes_per_s
        active_seconds += [second] if harness.poll(float(second)) else []
    assert min(active_seconds, default=None) == detected_s


def test_etcd_member_counts_as_reachable_only_if_its_connection_and_path_are_healthy(monkeypatch) -> None:
    harness = TrafficHarness(monkeypatch)
    harness.watch.members = frozenset("bc")
    for links in harness.links.values():
        links[0].state = LinkState.UP

    def reached(connections, carrier="overlay"):
        harness.connections = connections
        harness.poll(0.0)
        return harness.watch.members_reached({"b": "overlay", "c": carrier})

    assert reached({B.packed: False, C.packed: False}) == 2
    assert reached({B.packed: False, C.packed: False}, "lte") == 1
    assert reached({B.packed: False, C.packed: True}) == 1
    assert reached({B.packed: False}) == 1
    assert reached(None) == 0


def test_peer_counts_as_active_if_the_agent_monitors_a_tcp_port_on_it(monkeypatch: pytest.MonkeyPatch) -> None:
    checks = (CheckConfig(name="db", tcp="10.118.0.3:5432", peer="c"),)
    assert TrafficHarness(monkeypatch, replace(FLEET, checks=checks)).poll(0.0) == {"c"}


def test_all_peers_count_as_active_when_connections_cannot_be_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = TrafficHarness(monkeypatch)
    harness.connections = None
    assert harness.poll(0.0) == {"b", "c"}


def test_traffic_over_tailscale_is_detected_from_its_byte_counters(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = TrafficHarness(monkeypatch)
    _, link = harness.links["b"]
    for second in range(200):
        link.sent, link.heard = link.sent + 4, link.heard + 4
        if second % 5 == 0:
            harness.watch.record_counters(
                "lte", {"b": second * 16 * 144, "c": max(second - 100, 0) * 4000}, float(second)
            )
        active = asyncio.run(harness.watch.poll({"b": "lte", "c": "lte"}, float(second)))
        assert set(active) == ({"c"} if second >= 105 else set())


def test_tailscale_is_polled_immediately_when_its_traffic_jumps(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small increase in already heavy traffic does not trigger a poll."""
    harness = TrafficHarness(monkeypatch)
    poll_times = []
    for second in range(60):
        rate = 300 if second < 10 else 8_000 if second < 30 else 11_000 if second < 50 else 40_000
        harness.flows["l"] += rate
        harness.watch.glance({}, float(second))
        if harness.watch.has_surged("lte", float(second)):
            poll_times.append(second)
    assert poll_times == [10, 11, 12, 13, 50, 51, 52, 53]
    assert not harness.watch.has_surged("overlay", 10.0)


def test_kernel_totals_reveal_new_connections_retransmissions_and_new_streams(monkeypatch) -> None:
    harness = TrafficHarness(monkeypatch)

    def glance(now: float, *tcp: int) -> bool:
        monkeypatch.setattr(traffic_watch, "tcp_totals", lambda: TcpTotals(*tcp))
        # This kernel cannot say where a connection leads.
        monkeypatch.setattr(traffic_watch, "matching_connections", lambda _: None)
        return harness.watch.glance({"b": "lte"}, now)

    glance(0, 5, 1, 0)
    assert not glance(2, 5, 1, 0)
    assert glance(4, 6, 1, 0)
    assert glance(6, 6, 1, 1)
    harness.flows["w"] += 50_000
    assert not glance(8, 6, 1, 1), "this interface carries no peer's traffic"
    harness.flows["l"] += 50_000
    assert glance(10, 6, 1, 1)


def test_connections_are_listed_only_after_a_path_has_sent_more_than_probes(monkeypatch) -> None:
    harness, sent, queries = TrafficHarness(monkeypatch), {"w": 0, "l": 0, "cni0": 0}, []
    monkeypatch.setattr(traffic_watch, "sent_packets", lambda: sent)
    monkeypatch.setattr(traffic_watch, "matching_connections", queries.append)

    def is_listed(opened: int) -> bool:
        monkeypatch.setattr(traffic_watch, "tcp_totals", lambda: TcpTotals(opened, 1, 0))
        queries.clear()
        harness.watch.glance({}, 0.0)
        return bool(queries)

    is_listed(0)
    assert is_listed(1)
    harness.links["b"][0].sent += 2
    harness.links["c"][0].heard += 1
    sent.update(w=3, cni0=10)
    assert not is_listed(2)
    # The kernel counts a connection before it sends the SYN.
    sent["l"] += 1
    assert is_listed(2)
    sent["l"] += 1
    assert not is_listed(2)
    assert is_listed(3)


@pytest.mark.parametrize(("bytes_per_s", "expected"), [(800, {"c"}), (300, set())])
def test_rare_polls_have_the_same_threshold_for_traffic(monkeypatch, bytes_per_s, expected) -> None:
    harness = TrafficHarness(monkeypatch)
    harness.poll(0.0)
    harness.sent_bytes[C] += 30 * bytes_per_s
    assert harness.poll(30.0) == expected
