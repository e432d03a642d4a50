"""Runs the commands of the quick start in docs/ansible.md on three hosts, with the shipped inventory.

The fleet is a VPS and two homes behind routers. berlin is behind carrier-grade NAT, so the backup between the homes is
relayed. The tests depend on each other and run in the order of the document. The last test checks that no command was
skipped.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import etcd_cluster
from alarms import past_incidents, warnings_in_logs
from hosts import Hosts, booted
from playbook_fleet import all_proven, changed_tasks, transports
from quick_start import Workstation, placements
from snapshot import HostSnapshot, left_behind
from vagus_lab import polling
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec


class QuickStartUser:
    """Plays a user who has the hosts and a clone of the repository, and reads the terminal output."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.before: dict[str, HostSnapshot] = {name: host.snapshot() for name, host in hosts.items()}
        self.workstation = Workstation(hosts)

    @property
    def dir(self) -> Path:
        return self.hosts.dir

    def logs(self) -> str:
        """Return the hosts' logs, for the report of a failed test."""
        return self.hosts.logs()


@pytest.fixture(scope="module")
def user() -> Iterator[QuickStartUser]:
    fleet = placements()
    with booted(*fleet, placements=fleet, homes={"austin": RouterSpec(), "berlin": CARRIER_GRADE}) as hosts:
        yield QuickStartUser(hosts)


def until(user: QuickStartUser, ready: Callable[[], bool]) -> None:
    vagusctl = "ssh root@203.0.113.7 /opt/vagus/current/bin/vagusctl"
    # Poll slowly, because ssh and vagusctl cost the hosts more CPU than everything else that they run.
    polling.until(ready, lambda: user.workstation.run(f"{vagusctl} links; {vagusctl} events"), every_s=2)


def test_quick_start_builds_a_release(user: QuickStartUser) -> None:
    output = user.workstation.follow("1. Build a release", online=True)
    assert "dist/vagus-" in output


def test_ansible_reaches_every_node_in_the_inventory(user: QuickStartUser) -> None:
    output = user.workstation.follow("2. Describe your fleet")
    assert output.count("| SUCCESS =>") == len(user.hosts)


def test_playbook_installs_and_starts_agents_on_fresh_hosts(user: QuickStartUser) -> None:
    output = user.workstation.follow("3. Install")
    assert min(changed_tasks(output).values()) > 0
    for host in user.hosts.values():
        assert host.ssh("systemctl is-active vagus-agent").stdout.strip() == "active"
        host.ssh("grep -qx 'enforce_access = true' /etc/vagus/agent.toml && test -S /run/vagus-netmap.sock")
        host.ssh("systemctl is-active vagus-discover.timer && test -S /run/vagus-repair.sock")


def test_second_playbook_run_changes_nothing(user: QuickStartUser) -> None:
    assert changed_tasks(user.workstation.run("ansible-playbook site.yml")) == dict.fromkeys(user.hosts, 0)


def test_quick_start_shows_password_and_opens_the_web_page(user: QuickStartUser) -> None:
    output = user.workstation.follow("4. Look at the fleet")
    assert "operator_password: " in output
    page = user.workstation.run(
        "python3 -c 'import urllib.request as r; print(r.urlopen(\"http://127.0.0.1:8118\").read())'"
    )
    assert "<title>" in page


def test_quick_start_drill_moves_a_pair_to_backup_and_back(user: QuickStartUser) -> None:
    def is_ready() -> bool:
        """Return whether all paths work, the backup between the homes is relayed, and all traffic uses the overlay."""
        pairs = json.loads(user.hosts["vps"].ssh("/opt/vagus/current/bin/vagusctl links --json").stdout)
        relayed = transports(pairs).get("austin--berlin") == "relayed"
        return all_proven(pairs) and relayed and all(pair["observed"] == ["overlay", "overlay"] for pair in pairs)

    until(user, is_ready)
    assert (warnings_in_logs(user.hosts), past_incidents(user.hosts["vps"])) == ([], []), (
        "the installation was not quiet"
    )
    output = user.workstation.follow("5. Rehearse a failover")
    path = "backup"
    assert f"austin--berlin: via {path} and back" in " ".join(output.split())


def test_traffic_leaves_a_dead_overlay(user: QuickStartUser) -> None:
    austin, berlin = user.hosts["austin"], user.hosts["berlin"]

    def routes_via(device: str) -> bool:
        lookups = f"ip route get {berlin.service} from {austin.service}; ip route get {berlin.service6}"
        return austin.run(["sh", "-c", lookups]).stdout.count(f"dev {device} ") == 2

    until(user, lambda: routes_via("tailscale0"))
    # An etcd cluster of two members has quorum only while they reach each other, so it shows whether the move works.
    with etcd_cluster.running_cluster(austin, berlin):
        user.hosts.kill_overlay()
        until(user, lambda: routes_via("wg-vagus"))
        etcd_cluster.wait_for_quorum(austin, berlin)
    assert austin.ping(berlin.service, source=austin.service).answered == 3
    user.hosts.restore_links()


def test_uninstall_leaves_nothing_behind_on_the_hosts(user: QuickStartUser) -> None:
    user.workstation.follow("Stop or remove vagus")
    for name, host in user.hosts.items():
        assert left_behind(user.before[name], host.snapshot()) == [], name
        assert "vagus" not in host.run(["nft", "list", "ruleset"]).stdout


def test_every_quick_start_command_was_run(user: QuickStartUser) -> None:
    assert user.workstation.skipped_commands() == []
