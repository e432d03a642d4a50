"""Upgrades a fleet that the playbooks of release 0.2 installed with wg-quick.

The tests share one fleet and must run in order.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from hosts import HostPlacement, booted
from ongoing import ongoing_incidents
from playbook_fleet import PlaybookFleet, all_proven, build_release, changed_tasks, extract_source, flat_output
from snapshot import HostSnapshot, left_behind
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

RELEASE_0_2 = "2f273b39f651"
UNITS = ("wg-quick@wg-vagus", "wg-endpoints@wg-vagus", "vagus-tunnel")


@pytest.fixture(scope="module")
def old_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return extract_source(RELEASE_0_2, tmp_path_factory.mktemp("source"))


@pytest.fixture(scope="module")
def fleet(old_source: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PlaybookFleet]:
    """Boot three hosts. Only one is behind a home router, because release 0.2 could not connect two such hosts."""
    release = build_release(tmp_path_factory.mktemp("old"), old_source)
    placements = {"tokyo": HostPlacement("10.118.0.2", "fd76::2", home="tokyo")}
    with booted("vps", "tokyo", "austin", placements=placements, homes={"tokyo": RouterSpec()}) as hosts:
        yield PlaybookFleet(hosts, release, vps_is_node=True)


@pytest.fixture(scope="module", autouse=True)
def before(fleet: PlaybookFleet) -> dict[str, HostSnapshot]:
    return {name: host.snapshot() for name, host in fleet.hosts.items()}


def assert_backup_works(fleet: PlaybookFleet) -> None:
    pairs = [(a, b) for a in fleet.nodes for b in fleet.nodes if a is not b]
    until(lambda: all(a.ping(b.backup, count=1, timeout_s=1).answered for a, b in pairs), "pings over the backup")
    fleet.until("/links", all_proven, DEFAULT_TIMEOUT_S)


def assert_tunnel_units(fleet: PlaybookFleet, *expected: str) -> None:
    for host in fleet.nodes:
        for verb in ("is-active", "is-enabled"):
            actual = tuple(unit for unit in UNITS if not host.ssh(["systemctl", verb, unit], check=False).returncode)
            assert actual == expected, (host.name, verb)


def interface_indexes(fleet: PlaybookFleet) -> list[str]:
    return [host.ssh("cat /sys/class/net/wg-vagus/ifindex").stdout for host in fleet.nodes]


def test_site_playbook_refuses_to_change_a_fleet_that_still_runs_the_old_release(
    fleet: PlaybookFleet, old_source: Path
) -> None:
    fleet.play("site.yml", source=old_source)
    assert_backup_works(fleet)
    result = fleet.play("site.yml", check=False)
    assert result.returncode != 0
    assert "rollout.yml" in flat_output(result)
    assert set(changed_tasks(result).values()) == {0}


def test_upgraded_agent_works_with_existing_wg_quick_tunnel(
    fleet: PlaybookFleet, tmp_path_factory: pytest.TempPathFactory
) -> None:
    fleet.release = build_release(tmp_path_factory.mktemp("new"))
    fleet.write_inventory({"vagus_rollout_steady_s": 4})
    fleet.until("/fleet", lambda view: not ongoing_incidents(view), DEFAULT_TIMEOUT_S)
    fleet.play("rollout.yml")
    fleet.play("site.yml", "--check")
    assert_tunnel_units(fleet, *UNITS[:2])
    assert_backup_works(fleet)


def test_site_playbook_replaces_wg_quick_on_one_node_at_a_time(
    fleet: PlaybookFleet, record_property: Callable[[str, object], None]
) -> None:
    old = interface_indexes(fleet)
    migrated = threading.Event()

    def lost_pings(name: str) -> int:
        lost = 0
        while not migrated.is_set():
            lost += 100 - fleet.vps.ping(fleet.hosts[name].backup, count=100, interval_s=0.1).answered
        return lost

    with ThreadPoolExecutor() as pool:
        losses = {name: pool.submit(lost_pings, name) for name in ("austin", "tokyo")}
        try:
            for limit in ("vps", "all"):
                fleet.play("site.yml", "--limit", limit)
                assert_backup_works(fleet)
        finally:
            migrated.set()
    record_property("lost_pings_at_10_a_second", {name: lost.result() for name, lost in losses.items()})
    assert interface_indexes(fleet) == old
    assert_tunnel_units(fleet, "vagus-tunnel")
    for host in fleet.nodes:
        assert host.ssh("ip rule show priority 5190; ip -6 rule show priority 5190").stdout.count("prohibit") == 2
    assert set(changed_tasks(fleet.play("site.yml")).values()) == {0}
    fleet.hosts["austin"].reboot()
    assert_backup_works(fleet)


def test_rollback_to_release_0_2_hands_the_tunnel_back_to_wg_quick(fleet: PlaybookFleet) -> None:
    for limit in ("tokyo", "all"):
        fleet.play("rollback.yml", "--limit", limit)
        assert_backup_works(fleet)
    fleet.hosts["austin"].reboot()
    assert_tunnel_units(fleet, *UNITS[:2])
    assert_backup_works(fleet)


def test_node_can_be_removed_in_the_same_playbook_run_that_upgrades_the_fleet(fleet: PlaybookFleet) -> None:
    fleet.unmanaged = {"austin"}
    fleet.write_inventory()
    fleet.play("site.yml", "-e", "vagus_activate=true")
    assert_tunnel_units(fleet, "vagus-tunnel")
    assert len(fleet.vps.ssh("wg show wg-vagus peers").stdout.split()) == 1
    assert_backup_works(fleet)


def test_uninstall_removes_both_wg_quick_and_vagus_tunnels(
    fleet: PlaybookFleet, before: dict[str, HostSnapshot]
) -> None:
    fleet.unmanaged = ()
    fleet.write_inventory()
    fleet.play("uninstall.yml", "-e", "vagus_uninstall=proving")
    for name, host in fleet.hosts.items():
        assert left_behind(before[name], host.snapshot()) == [], name
