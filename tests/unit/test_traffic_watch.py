"""Tests how the agent detects pairs with traffic from connections, tunnel byte counters and service checks."""

from __future__ import annotations

import asyncio
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from unit.agent_world import A
from vagus_agent.config import Check, Config, Peer, Probe
from vagus_agent.links import traffic_watch
from vagus_agent.links.link import Link
from vagus_agent.links.traffic_watch import TrafficWatch
from vagus_agent.wireguard.device import Device
from vagus_agent.wireguard.peers import PeerState
from vagus_protocol.messages import Etcd, EtcdMember, LinkState

B, C = ip_address("10.118.0.2"), ip_address("10.118.0.3")
FLEET = replace(A, peers=(Peer(name="b", addresses=(B,)), Peer(name="c", addresses=(C,))), checks=())


class Machine:
    """A fake host for `TrafficWatch`.

    `far` maps the remote address of each connection to whether TCP is retransmitting; None makes the kernel query fail.
    `carried` holds the bytes sent to each peer.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, config: Config = FLEET) -> None:
        self.far: dict[bytes, bool] | None = {}
        self.carried = {B: 0, C: 0}
        self.reports = 0
        self.links = {
            peer.name: [Link(peer.name, path, 0.25, Probe(), 0.0, []) for path in ("overlay", "lte")]
            for peer in config.peers
        }
        self.watch = TrafficWatch(config, self.links)
        self.flows = {"w": 0, "l": 0}
        monkeypatch.setattr(traffic_watch, "connected", self._connected)
        monkeypatch.setattr(traffic_watch, "flows", lambda: self.flows)
        monkeypatch.setattr(traffic_watch.device, "read", self._read)

    def _connected(self) -> dict[bytes, bool]:
        if self.far is None:
            raise OSError("no such family")
        return self.far

    def _read(self, interface: str, _timeout_s: float) -> Device:
        if interface == "l":
            raise OSError("not ours to ask")
        sent = dict.fromkeys(self.carried, 10**9 * self.reports) if interface == "w" else self.carried
        return Device("", 0, 0, {str(to): PeerState(frozenset({ip_network(to)}), sent=sent[to]) for to in sent})

    def look(self, now: float) -> set[str]:
        return set(asyncio.run(self.watch.look({"b": "overlay", "c": "overlay"}, now)))


def test_connection_counts_as_traffic_only_when_new_or_retransmitting(monkeypatch) -> None:
    machine = Machine(monkeypatch)
    assert machine.look(0.0) == set()
    machine.far = {C.packed: False, ip_address("192.0.2.1").packed: True}
    assert machine.look(1.0) == {"c"}
    assert machine.look(2.0) == set()
    assert machine.watch.connected == {"c"}
    machine.far = {C.packed: True}
    assert machine.look(3.0) == {"c"}


def test_any_connection_counts_as_traffic_without_a_byte_counter(monkeypatch) -> None:
    machine = Machine(monkeypatch)
    del machine.carried[C]
    machine.far = {C.packed: False}
    assert machine.look(0.0) == machine.look(1.0) == machine.look(100.0) == {"c"}


@pytest.mark.parametrize(
    ("name", "url", "found"),
    [
        ("k3s-1a2b3c4d", "https://10.118.0.3:2380", {"c"}),
        ("k3s-1a2b3c4d", "https://c.example.org:2380", {"c"}),
        ("c", "https://etcd-2.example.org:2380", {"c"}),
        ("c", "https://[broken", {"c"}),
        ("stranger", "https://192.0.2.1:2380", set()),
    ],
)
def test_etcd_members_are_matched_to_peers_and_kept_when_etcd_stops(monkeypatch, name, url, found) -> None:
    watch = Machine(monkeypatch).watch
    watch.see_etcd(Etcd(answering=True, members=(EtcdMember(id="1", name=name, peer_urls=(url,)),)))
    watch.see_etcd(Etcd(answering=False))
    assert watch.members == found


def test_tunnel_bytes_count_as_traffic_except_for_own_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(monkeypatch)
    machine.look(0.0)
    for second in range(1, 200):
        link, _ = machine.links["b"]
        link.sent, link.heard = link.sent + 4, link.heard + 4
        # Add probes and echoes in both directions, occasional wide probes, and reports on the other path.
        wide = 2 * 1500 if second % 12 == 0 else 0
        link.wide_bytes += wide
        machine.carried[B] += 16 * 144 + wide
        machine.reports += 1
        machine.carried[C] += 8000 if second > 100 else 0
        assert machine.look(float(second)) == ({"c"} if second > 100 else set())


@pytest.mark.parametrize(("bytes_per_s", "found_s"), [(2_000, 3), (800, 8), (300, None)])
def test_slower_streams_take_longer_to_count_as_traffic(monkeypatch, bytes_per_s, found_s) -> None:
    machine = Machine(monkeypatch)
    machine.look(0.0)
    found = []
    for second in range(1, 60):
        machine.carried[C] += bytes_per_s
        found += [second] if machine.look(float(second)) else []
    assert min(found, default=None) == found_s


def test_member_counts_as_reached_with_healthy_connection_and_path(monkeypatch) -> None:
    machine = Machine(monkeypatch)
    machine.watch.members = frozenset("bc")
    for links in machine.links.values():
        links[0].state = LinkState.UP

    def reached(far, carrier="overlay"):
        machine.far = far
        machine.look(0.0)
        return machine.watch.members_reached({"b": "overlay", "c": carrier})

    assert reached({B.packed: False, C.packed: False}) == 2
    assert reached({B.packed: False, C.packed: False}, "lte") == 1
    assert reached({B.packed: False, C.packed: True}) == 1
    assert reached({B.packed: False}) == 1
    assert reached(None) == 0


def test_peer_with_a_service_check_counts_as_having_traffic(monkeypatch: pytest.MonkeyPatch) -> None:
    checks = (Check(name="db", tcp="10.118.0.3:5432", peer="c"),)
    assert Machine(monkeypatch, replace(FLEET, checks=checks)).look(0.0) == {"c"}


def test_all_peers_count_as_active_when_connections_cannot_be_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(monkeypatch)
    machine.far = None
    assert machine.look(0.0) == {"b", "c"}


def test_tailscale_byte_counters_detect_traffic_between_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(monkeypatch)
    _, link = machine.links["b"]
    for second in range(200):
        link.sent, link.heard = link.sent + 4, link.heard + 4
        if second % 5 == 0:
            machine.watch.carries("lte", {"b": second * 16 * 144, "c": max(second - 100, 0) * 4000}, float(second))
        found = asyncio.run(machine.watch.look({"b": "lte", "c": "lte"}, float(second)))
        assert set(found) == ({"c"} if second >= 105 else set())


def test_tailscale_is_polled_immediately_when_its_traffic_jumps(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small increase in already heavy traffic does not trigger a poll."""
    machine = Machine(monkeypatch)
    asked = []
    for second in range(60):
        rate = 300 if second < 10 else 8_000 if second < 30 else 11_000 if second < 50 else 40_000
        machine.flows["l"] += rate
        machine.look(float(second))
        if machine.watch.is_news("lte", float(second)):
            asked.append(second)
    assert asked == [10, 11, 12, 13, 50, 51, 52, 53]
    assert not machine.watch.is_news("overlay", 10.0)
