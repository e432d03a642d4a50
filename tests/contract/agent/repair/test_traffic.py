"""Tests the check for traffic that a restart of tailscaled would cut, with real packets between two namespaces."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_network

import pytest

from contract.fake_tailscaled import PEER, FakeTailscaled
from vagus_agent.repair.decision import TrafficSample
from vagus_agent.repair.root import traffic
from vagus_lab.polling import until


@pytest.fixture
def tailscaled() -> Iterator[FakeTailscaled]:
    with FakeTailscaled() as tailscaled:
        yield tailscaled


def test_idle_tunnel_is_found_to_work_by_a_ping(tailscaled: FakeTailscaled) -> None:
    assert traffic.sample("tailscale0", traffic.read_routes(), 0.05) == TrafficSample(from_devices=False)
    tailscaled.tailnet.ip(f"address add {PEER} dev far")
    assert traffic.sample("tailscale0", traffic.read_routes()).from_devices


def test_device_with_only_ipv6_is_pinged_too(tailscaled: FakeTailscaled) -> None:
    node, peer = "fd7a:115c:a1e0::1", "fd7a:115c:a1e0::2"
    tailscaled.node.ip(f"address add {node}/64 dev tailscale0 nodad", f"route add {peer} dev tailscale0 table 52")
    tailscaled.tailnet.ip(f"address add {peer}/64 dev far nodad")
    assert traffic.sample("tailscale0", traffic.read_routes()).from_devices


def test_lost_ping_is_repeated(tailscaled: FakeTailscaled, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic, "_PING_INTERVAL_S", 0.01)
    tailscaled.tailnet.ip(f"address add {PEER} dev far")
    tailscaled.tailnet.run("nft", "table ip t { chain c { type filter hook input priority 0; quota 60 bytes drop; }; }")
    assert traffic.sample("tailscale0", traffic.read_routes()).from_devices


def test_reply_from_tailscaled_itself_is_not_traffic_from_a_device(tailscaled: FakeTailscaled) -> None:
    tailscaled.tailnet.ip("address add 100.100.100.100 dev far")
    only_itself = TrafficSample(from_devices=False, from_itself=True)
    until(lambda: traffic.sample("tailscale0", traffic.read_routes(), 0.05) == only_itself, "only tailscaled replies")


def test_only_routes_into_the_tailnet_count(tailscaled: FakeTailscaled) -> None:
    tailscaled.node.ip("route add throw 192.168.1.0/24 table 52", "route add 100.64.0.9 dev tailscale0")
    assert traffic.read_routes() == [ip_network(PEER)]
