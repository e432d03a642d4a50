"""Tests that a monitored node that misses a rollout catches up, although nobody logs in to it after its join line."""

from __future__ import annotations

import other_version
from joined_fleet import JoinedFleet
from monitored_host import MonitoredHost, build_release
from vagus_controller.upgrade.orders import SETTLE_S
from vagus_lab.polling import until

NEW = "9.1"


def test_node_that_was_off_upgrades_when_it_returns(booted, tmp_path):
    fleet = JoinedFleet(booted("austin", "pi", real_tailscale=True))
    kiosk = fleet.hosts["pi"]
    MonitoredHost(fleet.hosts, "austin", build_release(tmp_path / "old")).install()
    fleet.run_on("pi", "DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends curl")
    assert "gives the controller root" in fleet.join("pi", "--allow-upgrades")
    kiosk.power_cut()

    fleet.send_release(other_version.copy_source(tmp_path / "source", NEW), tmp_path / "new")
    fleet.run_on("austin", f"cd vagus-{NEW} && ./install-release --release . --upgrade")
    fleet.until(lambda: fleet.hosts["austin"].ssh("vagusctl upgrade --dry-run", check=False).returncode == 0)
    assert "Not reporting: pi." in fleet.run_on("austin", "vagusctl upgrade")
    fleet.run_on("austin", "systemctl restart vagus-controller")

    kiosk.boot()
    is_kept = f"vagus-agent --version | grep -qF {NEW} && test ! -L /opt/vagus/trial"
    until(lambda: kiosk.ssh(is_kept, check=False).returncode == 0, fleet.logs, SETTLE_S + 600, every_s=10)
    assert [(node["online"], node["version"]) for node in fleet.ctl_json("nodes")] == [(True, NEW)] * 2
