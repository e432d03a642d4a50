"""Tests the advice about a node that still runs release 0.2 after its controller was upgraded."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from other_version import BUILT_VERSION
from playbook_fleet import REPOSITORY, extract_source
from vagus_lab.harness.routers import RouterSpec
from vagus_protocol import __version__

RELEASE_0_2 = "2f273b39f651"
HOMES = {"tokyo": RouterSpec(), "berlin": RouterSpec()}
PLACEMENTS = {
    name: HostPlacement(f"10.99.0.{number}", f"fd99::{number}", home=name if name in HOMES else "")
    for number, name in enumerate(("austin", *HOMES), 1)
}


def test_line_and_vagusctl_name_a_command_that_upgrades_the_node(booted: Callable[..., Hosts], tmp_path: Path) -> None:
    fleet = JoinedFleet(booted(*PLACEMENTS, suite="bookworm", placements=PLACEMENTS, homes=HOMES))
    for name, host in fleet.hosts.items():
        host.ssh("cat >> /etc/hosts", input=f"{fleet.hosts['austin'].address} austin.example.org\n")
        packages = "curl mosquitto openssl" if name == "austin" else "curl"
        host.ssh(f"DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends {packages}")
    fleet.send_release(extract_source(RELEASE_0_2, tmp_path / "source"), tmp_path / "old", "3.11")
    fleet.send_release(REPOSITORY, tmp_path / "new", "3.11")
    install = "./install-release --release . --parts agent,controller --activate"
    fleet.run_on("austin", f"cd vagus-0.2.0; {install}; vagus-controller setup home austin.example.org")
    fleet.until(lambda: fleet.ctl_json("status"))
    fleet.join("austin")
    fleet.join("tokyo")
    fleet.run_on("austin", f"cd vagus-{__version__}; ./install-release --release . --upgrade; vagus-controller setup")
    fleet.join("austin", "--again")

    joined = fleet.join("berlin", "--site", "Berlin")
    assert "3 of 4" in joined
    refused = fleet.run_on("austin", "vagusctl upgrade", fails=True)
    assert "vagus-agent upgrade" not in refused
    [command] = {
        match
        for text in (joined, refused)
        for match in re.findall(r"`(?:sudo )?(vagusctl nodes add .*?)`", " ".join(text.split()))
    }

    assert "4 of 4" in fleet.run_on("tokyo", fleet.run_on("austin", command).strip())
    fleet.wait_for_versions(**dict.fromkeys(PLACEMENTS, BUILT_VERSION))
