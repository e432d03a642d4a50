"""Tests a frugal node from its join line, with the shipped units."""

from __future__ import annotations

from joined_fleet import JoinedFleet
from monitored_host import MonitoredHost, build_release

# The controller gives the connections of waiting nodes descriptors from 1024 on.
IS_WAITING = "test -S /proc/$(systemctl show -P MainPID vagus-controller)/fd/1024"


def test_frugal_node_waits_for_upgrades_and_has_no_peers_until_the_owner_undoes_the_choice(booted, tmp_path):
    fleet = JoinedFleet(booted("austin", "pi", real_tailscale=True))
    MonitoredHost(fleet.hosts, "austin", build_release(tmp_path)).install()
    fleet.run_on("pi", "DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends curl")
    assert "gives the controller root" in fleet.join("pi", "--frugal", "--allow-upgrades")

    fleet.until(lambda: [node["name"] for node in fleet.ctl_json("nodes") if node.get("frugal")] == ["pi"])
    fleet.until(lambda: fleet.hosts["austin"].ssh(IS_WAITING, check=False).returncode == 0)
    assert fleet.ctl_json("links") == []

    fleet.run_on("austin", "vagusctl nodes frugal off pi")
    fleet.until(lambda: [path["proven"] for pair in fleet.ctl_json("links") for path in pair["paths"]] == [True])
