"""Causes real faults on a booted host, and follows each to its notification and its recovery.

The agent runs under the shipped unit, in a fleet that only monitors. All waiting times are the defaults.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

import pytest

from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import REPOSITORY
from support.notified import alerts, critical_alerts, mention, recoveries
from vagus_lab.harness.hosts import HERE
from vagus_lab.polling import until

# The slowest fault, a restart loop, takes about four minutes to be reported.
TIMEOUT_S = 600
SERVICES = {
    "broken": "ExecStart=/bin/sh -c 'test ! -e /run/fault && exec sleep infinity'",
    "looping": "ExecStart=/bin/sh -c 'test ! -e /run/fault && exec sleep infinity'\nRestart=always\nRestartSec=5",
    "web": "ExecStart=/usr/bin/python3 -m http.server -b 127.0.0.1 -d /srv 8000",
    "periodic": "ExecStart=/bin/true\nRestart=always\nRestartSec=10",
    "unwanted": "ExecStart=/bin/false",
}
MOUNTS = ("/mnt/data", "/mnt/files", "/mnt/card", "/mnt/usb")


@pytest.fixture(scope="module")
def vps(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> JoinedFleet:
    vps = JoinedFleet(booted("austin", placements={"austin": HostPlacement("100.64.0.1", "fd7a:115c:a1e0::1")}))
    host = vps.hosts["austin"]
    vps.run_on("austin", "apt-get install -y -qq --no-install-recommends mosquitto curl </dev/null >/dev/null")
    vps.send_release(REPOSITORY, tmp_path_factory.mktemp("dist"))
    for name, settings in SERVICES.items():
        host.write(f"/etc/systemd/system/{name}.service", f"[Service]\n{settings}\n")
    host.write("/etc/fstab", "".join(f"tmpfs {mount} tmpfs size=4m,nr_inodes=100 0 0\n" for mount in MOUNTS))
    host.ssh(f"mkdir -p {' '.join(MOUNTS)}; systemctl daemon-reload; mount -a; systemctl start {' '.join(SERVICES)}")
    vps.run_on("austin", "cd vagus-* && ./install-release --release . --parts agent,controller --activate")
    vps.run_on("austin", "cd vagus-* && vagus-controller setup --auto --monitor-only --yes")
    vps.until(lambda: any((node["report"] or {}).get("units") for node in vps.ctl_json("nodes")))
    host.ssh("cat >> /etc/vagus/agent.toml", input='\n[[checks]]\nname = "site"\ntcp = "127.0.0.1:8000"\n')
    host.ssh("systemctl reload vagus-agent")
    (vps.dir / "notified").touch()
    host.spawn([sys.executable, str(HERE / "webhook.py"), "8080", str(vps.dir / "notified")], name="webhook")
    host.ssh("vagusctl notify add phone", input="json://127.0.0.1:8080\n")
    # The root disk, the CPU and any RAID belong to the machine that runs the tests.
    host.ssh("for name in / cpu io '/dev/md*' unwanted.service; do vagusctl health ignore \"$name\"; done")
    host.ssh("vagusctl health require web.service --node austin")
    return vps


def faults(vps: JoinedFleet) -> dict[str, str]:
    return {fault["subject"]: fault["code"] for fault in vps.ctl_json("nodes")[0]["health"]}


def wait_for(vps: JoinedFleet, kind: Callable[[str], list[str]], *names: str) -> None:
    read = (vps.dir / "notified").read_text
    until(lambda: mention(kind(read()), *names), lambda: f"{names} in {read()}", timeout_s=TIMEOUT_S, every_s=1)


def test_sandboxed_agent_sees_writable_disks_and_all_units(vps: JoinedFleet) -> None:
    [node] = vps.ctl_json("nodes")
    system = node["report"]["system"]
    assert {disk["mount"] for disk in system["disks"] if not disk.get("read_only")} - {"/tmp"} == {"/", *MOUNTS}
    assert (system.get("unread"), node["report"]["units"]["failed"]) == (None, ["unwanted.service"])


def test_faults_of_services_and_mounts_are_notified(vps: JoinedFleet) -> None:
    vps.run_on("austin", "touch /run/fault; systemctl restart broken looping; systemctl stop web")
    vps.run_on("austin", "mount -o remount,ro /mnt/card; umount /mnt/usb; cd /mnt/files; touch $(seq 94)")
    wait_for(vps, alerts, "broken.service", "web.service", "site", "/mnt/card", "/mnt/usb", "/mnt/files")
    expected = {
        "broken.service": "failed-service",
        "web.service": "failed-service",
        "check:site": "failing-check",
        "/mnt/card": "read-only-disk",
        "/mnt/usb": "missing-mount",
        "/mnt/files": "low-disk-space",
    }
    assert faults(vps).items() >= expected.items()


def test_restart_loop_and_full_disk_are_notified(vps: JoinedFleet) -> None:
    until(lambda: "looping.service" in faults(vps), "the restart loop", timeout_s=TIMEOUT_S, every_s=10)
    vps.run_on("austin", "head -c 5M /dev/zero > /mnt/data/ballast", fails=True)
    wait_for(vps, critical_alerts, "/mnt/data")
    wait_for(vps, alerts, "looping.service")
    assert faults(vps)["/mnt/data"] == "full-disk"
    assert faults(vps).keys() == {"broken.service", "looping.service", "web.service", "check:site", *MOUNTS}


def test_services_that_failed_with_a_mount_are_notified_once_they_outlast_it(vps: JoinedFleet) -> None:
    earlier = len(alerts((vps.dir / "notified").read_text()))
    vps.run_on("austin", "mount /mnt/usb")
    wait_for(vps, lambda inbox: alerts(inbox)[earlier:], "looping.service", "broken.service", "web.service")


def test_recovery_is_notified(vps: JoinedFleet) -> None:
    vps.run_on("austin", "rm /run/fault; systemctl start broken web")
    vps.run_on("austin", "mount -o remount,rw /mnt/card; rm /mnt/files/* /mnt/data/ballast")
    wait_for(vps, recoveries, "/mnt/data", "/mnt/card")
    until(lambda: not faults(vps), "all faults to end", timeout_s=TIMEOUT_S, every_s=10)
