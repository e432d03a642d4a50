"""A fleet that the line of release 0.2 installed on Debian 12 goes to this release, and to Debian 13. One story."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from base_root import base_root
from line_fleet import line_fleet
from site_fleet import REPOSITORY
from vagus_protocol import __version__ as NOW

RELEASE_0_2 = "2f273b39f651"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    """Needs a clone with its history."""
    old = tmp_path_factory.mktemp("source")
    archive = subprocess.run(["git", "-C", REPOSITORY, "archive", RELEASE_0_2], check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "-x", "-C", old], input=archive.stdout, check=True)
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


def upgrade_debian(fleet, name):
    """Debian 13 replaces 12 under the host's own files, as after a dist-upgrade, an autoremove and a reboot."""
    host = fleet.hosts[name]
    host.ssh("sync")
    host.power_cut()
    (host.directory / "base").unlink()
    (host.directory / "base").symlink_to(base_root("trixie"))
    # What apt has installed comes anew, from Debian 13.
    for folder in ("var/lib/dpkg", "var/lib/apt", "var/cache", "usr/lib/x86_64-linux-gnu", "etc/mosquitto"):
        shutil.rmtree(host.directory / "up" / folder, ignore_errors=True)
    (host.directory / "up/etc/ld.so.cache").unlink()
    host.boot()
    packages = "curl mosquitto openssl" if name == "austin" else "curl"
    options = "-y -qq --no-install-recommends -o Dpkg::Options::=--force-confnew"
    host.ssh(f"DEBIAN_FRONTEND=noninteractive apt-get install {options} {packages}", timeout_s=300)
    host.reboot()
    assert "3.13" in fleet.on(name, "python3 -V; test ! -e /usr/bin/python3.11")


def test_one_command_upgrades_the_controllers_host(fleet):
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


def test_it_rolls_back_to_0_2_and_forward_again(fleet):
    assert "0.2.0" in fleet.on("austin", "vagus-agent rollback")
    fleet.on("austin", "diff -r vagus-0.2.0 /opt/vagus/offered")
    fleet.runs(austin="0.2.0", tokyo="0.2.0")
    fleet.on("austin", f"/opt/vagus/install-release --activate {NOW} --restart")
    fleet.runs(austin=NOW, tokyo="0.2.0")


def test_the_line_repairs_a_node_of_0_2_that_has_lost_its_python(fleet):
    upgrade_debian(fleet, "tokyo")
    fleet.on("tokyo", "systemctl is-active vagus-tunnel", fails=True)
    fleet.join("tokyo", "--again")
    fleet.runs(austin=NOW, tokyo=NOW)


def test_this_release_runs_on_after_the_upgrade_without_any_step(fleet):
    upgrade_debian(fleet, "austin")
    fleet.runs(austin=NOW, tokyo=NOW)
    fleet.on("austin", "/opt/vagus/current/bin/python -W ignore -c 'import etcd3'")
    # The next upgrade compiles for the new Python, and restarts nothing.
    shown = fleet.on("austin", "vagus-agent upgrade")
    assert "for Python 3.13" in shown
    assert "Restarting" not in shown
    fleet.on(
        "austin", "ls /opt/vagus/current/lib/python3.11/site-packages/vagus_agent/__pycache__/daemon.cpython-313.pyc"
    )
    assert "Installing" not in fleet.on("austin", "vagus-agent upgrade")
