"""The quick start in docs/ansible.md, as a person follows it: the shipped inventory, three hosts, its commands.

A VPS and two homes behind routers; berlin is behind carrier-grade NAT, so the backup between the homes is relayed.
The tests are one story, in the order of the page; the last one sees that no command was left out.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import etcd_cluster
import patience
from hosts import Hosts, booted
from lab.harness.routers import CARRIER_GRADE, RouterSpec
from quick_start import Computer, places
from site_fleet import changed, proven, transports
from snapshot import Snapshot, left_behind


class Reader:
    """Somebody with four hosts and a clone, who reads what the terminal shows."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.before: dict[str, Snapshot] = {name: host.snapshot() for name, host in hosts.items()}
        self.computer = Computer(hosts)

    @property
    def dir(self) -> Path:
        return self.hosts.dir

    def logs(self) -> str:
        """For a failure's report."""
        return self.hosts.logs()


@pytest.fixture(scope="module")
def reader() -> Iterator[Reader]:
    fleet = places()
    with booted(*fleet, places=fleet, homes={"austin": RouterSpec(), "berlin": CARRIER_GRADE}) as hosts:
        yield Reader(hosts)


def until(reader: Reader, ready: Callable[[], bool]) -> None:
    vagusctl = "ssh root@203.0.113.7 /opt/vagus/current/bin/vagusctl"
    # To ask by ssh and vagusctl costs the hosts more CPU than anything that they do by themselves.
    patience.until(ready, lambda: reader.computer.type(f"{vagusctl} links; {vagusctl} events"), every_s=2)


def test_a_release_is_built(reader: Reader) -> None:
    shown = reader.computer.follow("1. Build a release", online=True)
    assert "dist/vagus-" in shown


def test_every_node_is_reached(reader: Reader) -> None:
    shown = reader.computer.follow("2. Describe your fleet")
    assert shown.count("| SUCCESS =>") == len(reader.hosts)


def test_the_fleet_comes_up_from_nothing(reader: Reader) -> None:
    shown = reader.computer.follow("3. Install")
    assert min(changed(shown).values()) > 0
    for host in reader.hosts.values():
        assert host.ssh("systemctl is-active vagus-agent").stdout.strip() == "active"


def test_a_second_run_changes_nothing(reader: Reader) -> None:
    assert changed(reader.computer.type("ansible-playbook site.yml")) == dict.fromkeys(reader.hosts, 0)


def test_the_fleet_can_be_looked_at(reader: Reader) -> None:
    shown = reader.computer.follow("4. Look at the fleet")
    assert "operator_password: " in shown
    page = reader.computer.type(
        "python3 -c 'import urllib.request as r; print(r.urlopen(\"http://127.0.0.1:8118\").read())'"
    )
    assert "<title>" in page


def test_a_failover_is_rehearsed(reader: Reader) -> None:
    def as_the_page_says() -> bool:
        """Both paths of every pair are proven, and the first one carries the traffic."""
        pairs = json.loads(reader.hosts["vps"].ssh("/opt/vagus/current/bin/vagusctl links --json").stdout)
        relayed = transports(pairs).get("austin--berlin") == "relayed"
        return proven(pairs) and relayed and all(pair["observed"] == ["overlay", "overlay"] for pair in pairs)

    until(reader, as_the_page_says)
    shown = reader.computer.follow("5. Rehearse a failover")
    assert "austin--berlin: via backup and back" in " ".join(shown.split())


def test_traffic_leaves_a_dead_overlay_by_itself(reader: Reader) -> None:
    shown = reader.computer.follow("6. Turn on automatic failover")
    # That host has every role, and all of them run again.
    assert changed(shown) == {"vps": 1}, "more than the controller's settings"
    austin, berlin = reader.hosts["austin"], reader.hosts["berlin"]

    def goes_by(device: str) -> bool:
        ways = f"ip route get {berlin.service} from {austin.service}; ip route get {berlin.service6}"
        return austin.run(["sh", "-c", ways]).stdout.count(f"dev {device} ") == 2

    until(reader, lambda: goes_by("tailscale0"))
    # With two members, the quorum needs the pair of homes.
    with etcd_cluster.running(austin, berlin):
        reader.hosts.kill_overlay()
        until(reader, lambda: goes_by("wg-vagus"))
        etcd_cluster.await_quorum(austin, berlin)
    assert austin.ping(berlin.service, source=austin.service).answered == 3
    reader.hosts.mend()


def test_nothing_is_left(reader: Reader) -> None:
    reader.computer.follow("Stop or remove vagus")
    for name, host in reader.hosts.items():
        assert left_behind(reader.before[name], host.snapshot()) == [], name
        assert "vagus" not in host.run(["nft", "list", "ruleset"]).stdout


def test_the_page_has_no_other_command(reader: Reader) -> None:
    assert reader.computer.left_out() == []
