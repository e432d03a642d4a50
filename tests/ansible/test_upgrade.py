"""Upgrades a fleet that the playbooks of release 0.2 installed with wg-quick.

The tests share one fleet and must run in order.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from hosts import Place, booted
from site_fleet import Fleet, build_release, changed, proven, source_of, words
from snapshot import Snapshot, left_behind
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.polling import PATIENCE_S, until

RELEASE_0_2 = "2f273b39f651"
UNITS = ("wg-quick@wg-vagus", "wg-endpoints@wg-vagus", "vagus-tunnel")


@pytest.fixture(scope="module")
def old_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return source_of(RELEASE_0_2, tmp_path_factory.mktemp("source"))


@pytest.fixture(scope="module")
def fleet(old_source: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    """Boot three hosts with only one behind a router, because release 0.2 supported no more than that."""
    release = build_release(tmp_path_factory.mktemp("old"), old_source)
    places = {"tokyo": Place("10.118.0.2", "fd76::2", home="tokyo")}
    with booted("vps", "tokyo", "austin", places=places, homes={"tokyo": RouterSpec()}) as hosts:
        yield Fleet(hosts, release, whole=True)


@pytest.fixture(scope="module", autouse=True)
def before(fleet: Fleet) -> dict[str, Snapshot]:
    return {name: host.snapshot() for name, host in fleet.hosts.items()}


def backup_works(fleet: Fleet) -> None:
    pairs = [(a, b) for a in fleet.nodes for b in fleet.nodes if a is not b]
    until(lambda: all(a.ping(b.backup, count=1, timeout_s=1).answered for a, b in pairs), "pings over the backup")
    fleet.until("/links", proven, PATIENCE_S)


def assert_tunnel_units(fleet: Fleet, *wanted: str) -> None:
    for host in fleet.nodes:
        for verb in ("is-active", "is-enabled"):
            found = tuple(unit for unit in UNITS if not host.ssh(["systemctl", verb, unit], check=False).returncode)
            assert found == wanted, (host.name, verb)


def interfaces(fleet: Fleet) -> list[str]:
    return [host.ssh("cat /sys/class/net/wg-vagus/ifindex").stdout for host in fleet.nodes]


def test_site_playbook_refuses_fleet_on_old_release_and_changes_nothing(fleet: Fleet, old_source: Path) -> None:
    fleet.play("site.yml", source=old_source)
    backup_works(fleet)
    done = fleet.play("site.yml", check=False)
    assert done.returncode != 0
    assert "Upgrade with rollout.yml first" in words(done)
    assert set(changed(done).values()) == {0}


def test_upgraded_agent_works_with_existing_wg_quick_tunnel(
    fleet: Fleet, tmp_path_factory: pytest.TempPathFactory
) -> None:
    fleet.release = build_release(tmp_path_factory.mktemp("new"))
    fleet.write({"vagus_rollout_steady_s": 4})
    fleet.until("/fleet", lambda view: not view["incidents"], PATIENCE_S)
    fleet.play("rollout.yml")
    fleet.play("site.yml", "--check")
    assert_tunnel_units(fleet, *UNITS[:2])
    backup_works(fleet)


def test_site_playbook_takes_over_wg_quick_interface_node_by_node(
    fleet: Fleet, record_property: Callable[[str, object], None]
) -> None:
    old = interfaces(fleet)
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
                backup_works(fleet)
        finally:
            migrated.set()
    record_property("lost_pings_at_10_a_second", {name: lost.result() for name, lost in losses.items()})
    assert interfaces(fleet) == old
    assert_tunnel_units(fleet, "vagus-tunnel")
    for host in fleet.nodes:
        assert host.ssh("ip rule show priority 5190; ip -6 rule show priority 5190").stdout.count("prohibit") == 2
    assert set(changed(fleet.play("site.yml")).values()) == {0}
    fleet.hosts["austin"].reboot()
    backup_works(fleet)


def test_rollback_to_0_2_restores_wg_quick_tunnel(fleet: Fleet) -> None:
    for limit in ("tokyo", "all"):
        fleet.play("rollback.yml", "--limit", limit)
        backup_works(fleet)
    fleet.hosts["austin"].reboot()
    assert_tunnel_units(fleet, *UNITS[:2])
    backup_works(fleet)


def test_upgrade_with_site_playbook_can_also_drop_a_node(fleet: Fleet) -> None:
    fleet.strangers = {"austin"}
    fleet.write()
    fleet.play("site.yml", "-e", "vagus_activate=true")
    assert_tunnel_units(fleet, "vagus-tunnel")
    assert len(fleet.vps.ssh("wg show wg-vagus peers").stdout.split()) == 1
    backup_works(fleet)


def test_uninstall_removes_both_wg_quick_and_vagus_tunnels(fleet: Fleet, before: dict[str, Snapshot]) -> None:
    fleet.strangers = ()
    fleet.write()
    fleet.play("uninstall.yml", "-e", "vagus_uninstall=proving")
    for name, host in fleet.hosts.items():
        assert left_behind(before[name], host.snapshot()) == [], name
