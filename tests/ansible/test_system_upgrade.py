"""Upgrades a fleet from release 0.2, installed with join lines, to this release, and from Debian 12 to 13.

The tests share one fleet and must run in order.
"""

from __future__ import annotations

import pytest

from line_fleet import line_fleet
from site_fleet import REPOSITORY, source_of
from vagus_protocol import __version__ as NOW

RELEASE_0_2 = "2f273b39f651"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    old = source_of(RELEASE_0_2, tmp_path_factory.mktemp("source"))
    with line_fleet("bookworm") as fleet:
        fleet.send_release(old, tmp_path_factory.mktemp("old"), "3.11")
        fleet.send_release(REPOSITORY, tmp_path_factory.mktemp("new"))
        fleet.on(
            "austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null >/dev/null"
        )
        fleet.on("austin", "cd vagus-0.2.0 && ./install-release --release . --parts agent,etcd,controller --activate")
        fleet.on("austin", "cd vagus-0.2.0 && vagus-controller setup home austin.example.org")
        for name in ("austin", "tokyo"):
            fleet.join(name)
        yield fleet


def fails_over(fleet):
    def goes_by(path):
        fleet.until(
            lambda: [(pair["assigned"], pair["observed"]) for pair in fleet.ask("links")] == [(path, [path] * 2)]
        )

    fleet.until(lambda: [path["proven"] for pair in fleet.ask("links") for path in pair["paths"]] == [True, True])
    fleet.hosts.kill_overlay()
    goes_by("backup")
    assert fleet.hosts["tokyo"].ping(fleet.hosts["austin"].service).answered
    fleet.hosts.mend()
    fleet.until(lambda: fleet.hosts["austin"].ssh("vagusctl failback austin--tokyo", check=False).returncode == 0)
    goes_by("overlay")


def test_one_command_upgrades_the_controller_host(fleet):
    tunnel = fleet.on("austin", "cat /sys/class/net/wg-vagus/ifindex")
    command = f"cd vagus-{NOW} && ./install-release --release . --upgrade"
    assert "Restarting vagus-controller" in fleet.on("austin", command)
    assert fleet.parts("austin") == ["agent", "etcd", "controller"]
    fleet.on(
        "austin", f"cd vagus-{NOW}/systemd; for u in /etc/systemd/system/vagus-*.service; do cmp $u ${{u##*/}}; done"
    )
    fleet.on("austin", f"diff -r vagus-{NOW} /opt/vagus/offered; test ! -e /etc/systemd/system/vagus-upgrade.service")
    assert fleet.on("austin", "cat /sys/class/net/wg-vagus/ifindex") == tunnel
    fleet.runs(austin=NOW, tokyo="0.2.0")
    assert fleet.ask("status")["version"] == NOW
    assert '"changed": false' in fleet.on("austin", command)


def test_agent_of_release_0_2_fails_over_with_current_controller(fleet):
    fails_over(fleet)


def test_controller_host_rolls_back_to_0_2_and_upgrades_again(fleet):
    assert "0.2.0" in fleet.on("austin", "vagus-agent rollback")
    fleet.on("austin", "diff -r vagus-0.2.0 /opt/vagus/offered")
    fleet.runs(austin="0.2.0", tokyo="0.2.0")
    fleet.on("austin", f"/opt/vagus/install-release --activate {NOW} --restart")
    fleet.runs(austin=NOW, tokyo="0.2.0")


def test_join_line_repairs_0_2_node_broken_by_python_upgrade(fleet):
    fleet.upgrade_debian("tokyo")
    fleet.on("tokyo", "systemctl is-active vagus-tunnel", fails=True)
    fleet.join("tokyo", "--again")
    fleet.runs(austin=NOW, tokyo=NOW)


def test_current_agent_fails_over_with_controller_of_release_0_2(fleet):
    fleet.on("austin", "vagus-agent rollback")
    fleet.runs(austin="0.2.0", tokyo=NOW)
    fails_over(fleet)
