"""Measures a controller's disk usage through installation, upgrades and removal. The tests must run in order.

Run this file with `-s` to see the figures.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

import pytest

import doc_commands
from hosts import Hosts
from joined_fleet import JoinedFleet
from vagus_protocol import __version__

LIMIT_MB = 450
# Everything that setup writes apart from Debian's packages, and the clone. `du` counts hard links once.
FOLDERS = "/opt/vagus /etc/vagus /var/lib/vagus-* /root/.cache /root/vagus"
FLEET = "home austin.example.org"
UPGRADE, _ = doc_commands.steps("maintenance.md", "Upgrade", ("on the controller", "on every other node"))


@pytest.fixture(scope="module")
def vps(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> JoinedFleet:
    folder, vps = tmp_path_factory.mktemp("source"), JoinedFleet(booted("austin"))
    vps.run_on("austin", "apt-get install -y -qq --no-install-recommends mosquitto curl </dev/null >/dev/null")
    vps.send_build_cache(folder / "dist", "x86_64", "aarch64")
    vps.send_clone(folder)
    return vps


def disk_usage_mb(vps: JoinedFleet, when: str) -> int:
    table = vps.run_on("austin", f"mkdir -p /root/.cache; du -sc --block-size=1MB {FOLDERS}")
    total = int(table.split()[-2])
    sys.stdout.write(f"Disk usage {when}: {total} MB\n")
    return total


def versions(vps: JoinedFleet) -> set[str]:
    """Return the versions of the running controller and of the release that it offers to nodes."""
    vps.until(lambda: vps.ctl_json("status"))
    offered = vps.run_on("austin", 'grep -oP \'"version": "\\K[^"]+\' /opt/vagus/offered/release.json')
    return {vps.ctl_json("status")["version"], offered.strip()}


def test_new_controller_is_within_the_limit(vps: JoinedFleet) -> None:
    vps.run_on("austin", f"cd vagus && scripts/set-up-controller {FLEET}")
    assert disk_usage_mb(vps, "after installation") <= LIMIT_MB


def test_controller_is_within_the_limit_after_three_upgrades_and_can_roll_back(vps: JoinedFleet) -> None:
    installed = []
    for number in range(1, 4):
        vps.run_on("austin", "echo '# A change.' >> origin/agent/vagus_agent/daemon.py")
        installed.append(f"{__version__}+g{vps.publish_commit()}")
        vps.run_on("austin", f"cd vagus\n{UPGRADE.commands.strip()} {FLEET}")
        assert versions(vps) == {installed[-1]}
        assert disk_usage_mb(vps, f"after upgrade {number}") <= LIMIT_MB

    vps.run_on("austin", "vagus-agent rollback")
    assert versions(vps) == {installed[-2]}
    assert disk_usage_mb(vps, "after a rollback") <= LIMIT_MB


def test_uninstall_removes_the_cache_and_names_the_backup_that_stays(vps: JoinedFleet) -> None:
    vps.run_on("austin", "vagus-controller backup /root/vagus-backup.tar.gz")
    vps.run_on("austin", "vagus-controller restore /root/vagus-backup.tar.gz")
    left = vps.run_on("austin", "vagus-controller uninstall --yes").partition("Left on this machine:")[2]

    backups = vps.run_on("austin", "ls /root/vagus-backup.tar.gz /var/backups/vagus-*").split()
    assert len(backups) == 2
    assert [file for file in backups if file not in left] == []
    assert "sudo apt-get purge mosquitto" in left
    vps.run_on("austin", "test ! -e /opt/vagus; test ! -e /etc/vagus; rmdir /root/.cache")
