"""Follows a kiosk from its image to its second card. Nobody logs in to it after the image has been made.

The tests share the hosts and must run in order.
"""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

import doc_commands
import other_version
import tailscale_real
from hosts import Hosts
from joined_fleet import JoinedFleet
from monitored_host import MonitoredHost, build_release
from vagus_controller.upgrade.orders import SETTLE_S
from vagus_lab.polling import until

NEW, NEWER, LABEL, SITE = "9.1", "9.2", "Front door", "Station"
# The host is a container, so this unit supplies a board's serial number. It then logs in to Tailscale, as images do.
FIRST_BOOT = f"""\
[Unit]
After=tailscaled.service
[Service]
ExecStartPre=mount -o remount,rw /sys
ExecStartPre=mkdir -p /sys/firmware/devicetree/base
ExecStartPre=sh -c 'echo 10000000c0ffee42 >/sys/firmware/devicetree/base/serial-number'
ExecStart={tailscale_real.LOGIN}
Restart=on-failure
RestartSec=5
[Install]
WantedBy=multi-user.target
"""


def recipe(title: str) -> str:
    [step] = doc_commands.steps("recipes/image.md", title, ("controller", "as root"))
    return step.commands


class KioskFleet(JoinedFleet):
    def __init__(self, hosts: Hosts, server: MonitoredHost) -> None:
        super().__init__(hosts)
        self.kiosk, self.owner = hosts["pi"], server.owner

    def copy_disk(self, source: str, target: str) -> None:
        self.kiosk.power_cut()
        shutil.rmtree(self.kiosk.directory / target, ignore_errors=True)
        subprocess.run(["cp", "-a", self.kiosk.directory / source, self.kiosk.directory / target], check=True)

    def kiosks(self) -> dict[str, dict]:
        return {node["name"]: node for node in self.ctl_json("nodes") if node["name"] != "austin"}

    def flash(self) -> str:
        """Boot the kiosk from a new copy of the image, and return the name under which it reports."""
        known = set(self.kiosks())
        self.copy_disk("image", "up")
        self.kiosk.power_on()
        self.wait_slowly(lambda: any(node["online"] for name, node in self.kiosks().items() if name not in known))
        # The image's unit deletes the line once the installation has ended.
        self.wait_slowly(lambda: not (self.kiosk.directory / "up/etc/vagus-join.sh").exists())
        [name] = self.kiosks().keys() - known
        return name

    def wait_slowly(self, ready) -> None:
        until(ready, self.logs, SETTLE_S + 600, every_s=10)


@pytest.fixture(scope="module")
def fleet(booted, tmp_path_factory) -> KioskFleet:
    hosts = booted("austin", "pi", real_tailscale=True)
    server = MonitoredHost(hosts, "austin", build_release(tmp_path_factory.mktemp("release")))
    server.install()
    fleet = KioskFleet(hosts, server)
    # The root disk and the scheduler belong to the machine that runs the tests.
    fleet.run_on("austin", "vagusctl health ignore /; vagusctl health ignore stalls")
    line = fleet.run_on("austin", recipe("Create the line")).strip()
    fleet.run_on("pi", "DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends curl")
    fleet.kiosk.write("/etc/systemd/system/first-boot.service", FIRST_BOOT)
    fleet.run_on("pi", "systemctl enable first-boot; systemctl stop tailscaled; rm -rf /var/lib/tailscale/*")
    fleet.run_on("pi", recipe("Prepare the image").replace("LINE", line))
    fleet.copy_disk("up", "image")
    return fleet


def test_kiosk_joins_and_its_alerts_use_its_label(fleet):
    name = fleet.flash()
    fleet.run_on("austin", f"vagusctl nodes label {name} '{LABEL}'; vagusctl nodes site {name} {SITE}")
    fleet.run_on("austin", f"vagusctl health ignore player.service --node {name}")
    fleet.kiosk.power_cut()
    assert LABEL in fleet.owner.wait_for(LABEL).splitlines()[0]


def test_kiosk_that_missed_a_rollout_upgrades_when_it_returns(fleet, tmp_path):
    [name] = fleet.kiosks()
    fleet.send_release(other_version.copy_source(tmp_path / "source", NEW), tmp_path / "new")
    fleet.run_on("austin", f"cd vagus-{NEW} && ./install-release --release . --upgrade")
    fleet.until(lambda: fleet.hosts["austin"].ssh("vagusctl upgrade --dry-run", check=False).returncode == 0)
    assert f"Not reporting: {name}." in fleet.run_on("austin", "vagusctl upgrade")
    fleet.run_on("austin", "systemctl restart vagus-controller")

    fleet.kiosk.power_on()
    fleet.wait_slowly(lambda: [node["version"] for node in fleet.kiosks().values()] == [NEW])
    fleet.wait_slowly(lambda: not (fleet.kiosk.directory / "up/opt/vagus/trial").is_symlink())
    assert [(node["online"], node["version"]) for node in fleet.ctl_json("nodes")] == [(True, NEW)] * 2


def test_reflashed_kiosk_replaces_the_old_node_in_one_step(fleet):
    [old] = fleet.kiosks()
    new = fleet.flash()
    command = f"sudo vagusctl nodes replace {old} {new}"
    assert "same board" in fleet.owner.wait_for(command)
    assert fleet.kiosks().keys() == {old, new}

    fleet.run_on("austin", command)
    fields = ("name", "display_name", "site", "online", "version")
    expected = [[new, LABEL, SITE, True, NEW]]
    fleet.until(lambda: [[node[field] for field in fields] for node in fleet.kiosks().values()] == expected)
    [rule] = [line for line in fleet.run_on("austin", "vagusctl health").splitlines() if "player" in line]
    assert new in rule
    fleet.until(lambda: not any(each["severity"] == "critical" for each in fleet.ctl_json("incidents")))


def test_rollout_from_the_page_continues_after_a_restart_of_the_controller(fleet, tmp_path):
    fleet.send_release(other_version.copy_source(tmp_path / "source", NEWER), tmp_path / "new")
    fleet.run_on("austin", f"cd vagus-{NEWER} && ./install-release --release . --upgrade")
    api = 'curl -fsS -H "Authorization: Bearer $(cat /var/lib/vagus-controller/token)" 127.0.0.1:8118/api/v1/upgrades'

    def rollout():
        return json.loads(fleet.hosts["austin"].ssh(api, check=False).stdout or "{}").get("rollout") or {}

    fleet.until(lambda: fleet.hosts["austin"].ssh("vagusctl upgrade --dry-run", check=False).returncode == 0)
    fleet.run_on("austin", api + "/rollout --json {}")
    fleet.until(lambda: any("[1/1]" in line for line in rollout()["lines"]))
    fleet.run_on("austin", "systemctl restart vagus-controller")

    fleet.wait_slowly(lambda: rollout().get("state") in ("done", "failed"))
    assert rollout()["state"] == "done", rollout()
    assert [node["version"] for node in fleet.kiosks().values()] == [NEWER]
    assert not (fleet.kiosk.directory / "up/opt/vagus/trial").is_symlink()
