"""Joins a node that is as slow as a Pi Zero, with the shipped timeouts and watchdog. The tests must run in order.

The node gets a fortieth of a core, which is an estimate of a Zero's speed in Python. The release is installed before
that, because its steps take minutes there, and each may take half an hour.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import build_release

PLACEMENTS = {
    "austin": HostPlacement("100.64.0.1", "fd7a:115c:a1e0::1"),
    "tokyo": HostPlacement("100.64.0.2", "fd7a:115c:a1e0::2"),
}
UNITS = "vagus-agent vagus-names"


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> JoinedFleet:
    release = build_release(tmp_path_factory.mktemp("dist"))
    fleet = JoinedFleet(booted(*PLACEMENTS, placements=PLACEMENTS))
    for name, packages, parts in (("austin", "curl mosquitto openssl", "etcd,controller"), ("tokyo", "curl", "etcd")):
        fleet.send(release.parent, release.name, to=name)
        fleet.run_on(name, f"apt-get install -y -qq --no-install-recommends {packages} </dev/null >/dev/null")
        fleet.run_on(name, f"cd {release.name}; ./install-release --release . --parts {parts} --activate")
    address = fleet.hosts["austin"].address
    fleet.run_on("austin", f"cd {release.name}; vagus-controller setup home {address} --keep-addresses")
    fleet.until(lambda: fleet.ctl_json("status"))
    fleet.join("austin")
    fleet.hosts["tokyo"].slowdown = 3
    fleet.hosts["tokyo"].slow_down(40)
    return fleet


def assert_nothing_timed_out(fleet: JoinedFleet) -> None:
    fleet.until(lambda: [node["online"] for node in fleet.ctl_json("nodes")] == [True, True])
    journal = fleet.run_on("tokyo", "journalctl -b -o short-monotonic -u 'vagus-*'")
    assert "Failed with result" not in journal
    assert fleet.run_on("tokyo", f"systemctl show -P NRestarts,ActiveState {UNITS}").split() == ["0", "active"] * 2


def test_slow_node_joins(fleet: JoinedFleet) -> None:
    fleet.join("tokyo")
    assert_nothing_timed_out(fleet)


def test_units_start_in_time_when_they_share_the_core_as_in_a_boot(fleet: JoinedFleet) -> None:
    fleet.run_on("tokyo", f"systemctl stop {UNITS} vagus-tunnel; systemctl start {UNITS} vagus-tunnel")
    assert_nothing_timed_out(fleet)
