"""Upgrades a fleet that was installed without Ansible from the previous release, and from Debian 12 to 13.

The tests share one fleet and must run in order.
"""

from __future__ import annotations

import pytest

from joined_fleet import joined_fleet
from other_version import BUILT_VERSION as NOW
from playbook_fleet import REPOSITORY, extract_source
from support.previous_release import COMMIT
from support.previous_release import VERSION as OLD
from vagus_protocol import __version__

RELEASE_DIR = f"vagus-{__version__}"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    old = extract_source(COMMIT, tmp_path_factory.mktemp("source"))
    with joined_fleet("bookworm") as fleet:
        fleet.send_release(old, tmp_path_factory.mktemp("old"))
        fleet.send_release(REPOSITORY, tmp_path_factory.mktemp("new"))
        fleet.run_on(
            "austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null >/dev/null"
        )
        fleet.run_on(
            "austin", f"cd vagus-{OLD} && ./install-release --release . --parts agent,etcd,controller --activate"
        )
        fleet.run_on("austin", f"cd vagus-{OLD} && vagus-controller setup home austin.example.org")
        for name in ("austin", "tokyo"):
            fleet.join(name)
        yield fleet


def assert_fails_over(fleet):
    def wait_for_path(path):
        fleet.until(
            lambda: [(pair["assigned"], pair["observed"]) for pair in fleet.ctl_json("links")] == [(path, [path] * 2)]
        )

    fleet.until(lambda: [path["proven"] for pair in fleet.ctl_json("links") for path in pair["paths"]] == [True, True])
    fleet.hosts.kill_overlay()
    wait_for_path("backup")
    assert fleet.hosts["tokyo"].ping(fleet.hosts["austin"].service).answered
    fleet.hosts.restore_links()
    fleet.until(lambda: fleet.hosts["austin"].ssh("vagusctl failback austin--tokyo", check=False).returncode == 0)
    wait_for_path("overlay")


def test_one_command_upgrades_the_controller_host(fleet):
    tunnel = fleet.run_on("austin", "cat /sys/class/net/wg-vagus/ifindex")
    command = f"cd {RELEASE_DIR} && ./install-release --release . --upgrade"
    pid = fleet.run_on("austin", "systemctl show -P MainPID vagus-controller")
    fleet.run_on("austin", command)
    assert fleet.run_on("austin", "systemctl show -P MainPID vagus-controller").strip() not in (pid.strip(), "0")
    assert fleet.parts("austin") == ["agent", "etcd", "controller"]
    # The installer generates the unit that saves the broker's messages, so the release has no copy.
    units = "$(ls /etc/systemd/system/vagus-*.service | grep -v broker-save)"
    fleet.run_on("austin", f"cd {RELEASE_DIR}/systemd; for u in {units}; do cmp $u ${{u##*/}}; done")
    fleet.run_on(
        "austin", f"diff -r {RELEASE_DIR} /opt/vagus/offered; test ! -e /etc/systemd/system/vagus-upgrade.service"
    )
    assert fleet.run_on("austin", "cat /sys/class/net/wg-vagus/ifindex") == tunnel
    fleet.wait_for_versions(austin=NOW, tokyo=OLD)
    assert fleet.ctl_json("status")["version"] == NOW
    assert '"changed": false' in fleet.run_on("austin", command)


def test_failover_works_with_an_agent_of_the_previous_release_and_the_current_controller(fleet):
    assert_fails_over(fleet)


def test_controller_host_can_be_rolled_back_to_the_previous_release_and_upgraded_again(fleet):
    assert OLD in fleet.run_on("austin", "vagus-agent rollback")
    fleet.run_on("austin", f"diff -r vagus-{OLD} /opt/vagus/offered")
    fleet.wait_for_versions(austin=OLD, tokyo=OLD)
    fleet.run_on("austin", f"/opt/vagus/install-release --activate {NOW} --restart")
    fleet.wait_for_versions(austin=NOW, tokyo=OLD)


def test_node_can_be_upgraded_after_debian(fleet):
    fleet.upgrade_debian("tokyo")
    fleet.wait_for_versions(austin=NOW, tokyo=OLD)
    fleet.run_on("tokyo", "vagus-agent upgrade")
    fleet.wait_for_versions(austin=NOW, tokyo=NOW)
    assert fleet.parts("tokyo") == ["agent"]
    fleet.run_on("tokyo", "vagus-agent upgrade --add-etcd")
    assert fleet.parts("tokyo") == ["agent", "etcd"]


def test_failover_works_with_the_current_agent_and_a_controller_of_the_previous_release(fleet):
    fleet.run_on("austin", "vagus-agent rollback")
    fleet.wait_for_versions(austin=OLD, tokyo=NOW)
    assert_fails_over(fleet)
