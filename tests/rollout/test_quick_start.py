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
from hosts import Hosts, booted
from quick_start import Computer, places
from site_fleet import changed, proven, transports
from snapshot import Snapshot, left_behind
from vagus_lab import polling
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec


class Reader:
    """Plays a user who has the hosts and a clone of the repository, and reads the terminal output."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.before: dict[str, Snapshot] = {name: host.snapshot() for name, host in hosts.items()}
        self.computer = Computer(hosts)

    @property
    def dir(self) -> Path:
        return self.hosts.dir

    def logs(self) -> str:
        """Return the hosts' logs, for the report of a failed test."""
        return self.hosts.logs()


@pytest.fixture(scope="module")
def reader() -> Iterator[Reader]:
    fleet = places()
    with booted(*fleet, places=fleet, homes={"austin": RouterSpec(), "berlin": CARRIER_GRADE}) as hosts:
        yield Reader(hosts)


def until(reader: Reader, ready: Callable[[], bool]) -> None:
    vagusctl = "ssh root@203.0.113.7 /opt/vagus/current/bin/vagusctl"
    # Poll slowly, because ssh and vagusctl cost the hosts more CPU than everything else that they run.
    polling.until(ready, lambda: reader.computer.type(f"{vagusctl} links; {vagusctl} events"), every_s=2)


def test_quick_start_builds_a_release(reader: Reader) -> None:
    shown = reader.computer.follow("1. Build a release", online=True)
    assert "dist/vagus-" in shown


def test_ansible_reaches_every_node_in_the_inventory(reader: Reader) -> None:
    shown = reader.computer.follow("2. Describe your fleet")
    assert shown.count("| SUCCESS =>") == len(reader.hosts)


def test_playbook_installs_and_starts_agents_on_fresh_hosts(reader: Reader) -> None:
    shown = reader.computer.follow("3. Install")
    assert min(changed(shown).values()) > 0
    for host in reader.hosts.values():
        assert host.ssh("systemctl is-active vagus-agent").stdout.strip() == "active"


def test_second_playbook_run_changes_nothing(reader: Reader) -> None:
    assert changed(reader.computer.type("ansible-playbook site.yml")) == dict.fromkeys(reader.hosts, 0)


def test_quick_start_shows_password_and_opens_the_web_page(reader: Reader) -> None:
    shown = reader.computer.follow("4. Look at the fleet")
    assert "operator_password: " in shown
    page = reader.computer.type(
        "python3 -c 'import urllib.request as r; print(r.urlopen(\"http://127.0.0.1:8118\").read())'"
    )
    assert "<title>" in page


def test_quick_start_drill_moves_a_pair_to_backup_and_back(reader: Reader) -> None:
    def as_the_page_says() -> bool:
        """Return whether all paths are proven, the homes' backup is relayed, and all traffic uses the overlay."""
        pairs = json.loads(reader.hosts["vps"].ssh("/opt/vagus/current/bin/vagusctl links --json").stdout)
        relayed = transports(pairs).get("austin--berlin") == "relayed"
        return proven(pairs) and relayed and all(pair["observed"] == ["overlay", "overlay"] for pair in pairs)

    until(reader, as_the_page_says)
    shown = reader.computer.follow("5. Rehearse a failover")
    assert "austin--berlin: via backup and back" in " ".join(shown.split())


def test_dead_overlay_fails_over_once_automatic_failover_is_enabled(reader: Reader) -> None:
    shown = reader.computer.follow("6. Turn on automatic failover")
    # The VPS has every Ansible role and all of them run again, but only the controller's settings may change.
    assert changed(shown) == {"vps": 1}, "more than the controller's settings"
    austin, berlin = reader.hosts["austin"], reader.hosts["berlin"]

    def goes_by(device: str) -> bool:
        ways = f"ip route get {berlin.service} from {austin.service}; ip route get {berlin.service6}"
        return austin.run(["sh", "-c", ways]).stdout.count(f"dev {device} ") == 2

    until(reader, lambda: goes_by("tailscale0"))
    # With only two etcd members, quorum depends on the link between the two homes.
    with etcd_cluster.running(austin, berlin):
        reader.hosts.kill_overlay()
        until(reader, lambda: goes_by("wg-vagus"))
        etcd_cluster.await_quorum(austin, berlin)
    assert austin.ping(berlin.service, source=austin.service).answered == 3
    reader.hosts.mend()


def test_uninstall_leaves_nothing_behind_on_the_hosts(reader: Reader) -> None:
    reader.computer.follow("Stop or remove vagus")
    for name, host in reader.hosts.items():
        assert left_behind(reader.before[name], host.snapshot()) == [], name
        assert "vagus" not in host.run(["nft", "list", "ruleset"]).stdout


def test_every_quick_start_command_was_run(reader: Reader) -> None:
    assert reader.computer.left_out() == []
