"""Tests the comparison of Tailscale's status with real addresses, routes and rules."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from contract.fake_tailscaled import NODE, PEER, FakeTailscaled
from vagus_agent.base.settings.loader import load
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.gaps import GapFinder, read_gaps

NODE6, LAPTOP, SUBNET = "fd7a:115c:a1e0::1", "100.64.0.77", "192.168.7.0/24"
FLUSH = "address flush dev tailscale0"


@pytest.fixture
def tailscaled() -> Iterator[FakeTailscaled]:
    with FakeTailscaled() as tailscaled:
        tailscaled.list_devices()
        tailscaled.node.ip("route add 100.100.100.100 dev tailscale0 table 52", f"address add {NODE} dev lo")
        assert gaps(tailscaled) == ()
        yield tailscaled


def gaps(tailscaled: FakeTailscaled) -> tuple[str, ...]:
    return asyncio.run(read_gaps(load(tailscaled.settings)))


@pytest.mark.parametrize(
    ("command", "gap"),
    [
        (FLUSH, "address"),
        ("route flush table 52", "routes"),
        ("rule del pref 5270", "rule"),
        ("rule add pref 5200 blackhole", "diverted"),
    ],
)
def test_lost_part_is_found(tailscaled: FakeTailscaled, command: str, gap: str) -> None:
    tailscaled.node.ip(command)
    assert gaps(tailscaled) == (gap,)


@pytest.mark.parametrize("status", [{"BackendState": "Starting"}, {"BackendState": "Stopped"}, {"TUN": False}])
def test_tailscaled_that_should_have_no_address_has_no_gap(tailscaled: FakeTailscaled, status) -> None:
    tailscaled.node.ip(FLUSH)
    tailscaled.status.update(status)
    assert gaps(tailscaled) == ()


def test_peer_with_an_expired_key_needs_no_route(tailscaled: FakeTailscaled) -> None:
    tailscaled.node.ip("route flush table 52")
    assert gaps(tailscaled) == ("routes",)
    tailscaled.status["Peer"]["key"]["Expired"] = True
    assert gaps(tailscaled) == ()


def test_routes_of_a_device_are_not_missed_once_its_key_expires(tailscaled: FakeTailscaled) -> None:
    finder, config = GapFinder(), load(tailscaled.settings)
    own = ListedDevice(id="1", addresses=(NODE,), is_self=True)
    laptop = ListedDevice(id="3", addresses=(LAPTOP,), routes=(SUBNET,), online=True)
    tailscaled.answers["prefs"]["RouteAll"] = True
    tailscaled.node.ip(*(f"route add {route} dev tailscale0 table 52" for route in (LAPTOP, SUBNET)))
    assert asyncio.run(finder.find(config, (own, laptop))) == ()
    tailscaled.node.ip(*(f"route del {route} table 52" for route in (LAPTOP, SUBNET)))
    assert asyncio.run(finder.find(config, (own, laptop))) == ("some-routes",)
    assert asyncio.run(finder.find(config, (own, replace(laptop, expired=True)))) == ()


def test_ipv6_counts_only_where_tailscale_has_set_it_up(tailscaled: FakeTailscaled) -> None:
    tailscaled.status["Self"]["TailscaleIPs"].append(NODE6)
    assert gaps(tailscaled) == ()
    subprocess.run(["ip", "-6", "rule", "add", "lookup", "52"], check=True)
    assert gaps(tailscaled) == ("ipv6",)
    Path("/proc/sys/net/ipv6/conf/tailscale0/disable_ipv6").write_text("1")
    assert gaps(tailscaled) == ()


@pytest.mark.parametrize(
    ("route", "accepts", "expected"),
    [(PEER, False, ("some-routes",)), (SUBNET, True, ("some-routes",)), (SUBNET, False, ())],
)
def test_single_route_is_missed_while_tailscale_lists_it(tailscaled: FakeTailscaled, route, accepts, expected) -> None:
    finder, config = GapFinder(), load(tailscaled.settings)
    own = ListedDevice(id="1", addresses=(NODE,), is_self=True)
    peer = ListedDevice(id="2", addresses=(PEER,), routes=(SUBNET,), online=True)
    tailscaled.node.ip(f"route add {SUBNET} dev tailscale0 table 52")
    assert asyncio.run(finder.find(config, (own, peer))) == ()
    tailscaled.node.ip(f"route del {route} table 52")
    tailscaled.answers["prefs"]["RouteAll"] = accepts
    assert [asyncio.run(finder.find(config, devices)) for devices in ((own, peer), (own, peer), (own,))] == [
        expected,
        expected,
        (),
    ]
