"""Follows the recipe for an image: two copies of one disk join with the same line, beside a cluster that fails over.

All four hosts run the real Tailscale. The tests share them and must run in order.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

import doc_commands
import tailscale_real
from hosts import Hosts
from joined_fleet import JoinedFleet
from monitored_host import build_release

CLUSTER, COPIES = ("austin", "tokyo"), ("pi1", "pi2")
RECIPE = "recipes/image.md"
LOG_OUT = "systemctl stop tailscaled; rm -rf /var/lib/tailscale/*"


def recipe(title: str) -> str:
    [step] = doc_commands.steps(RECIPE, title, ("controller", "as root"))
    return step.commands


class ImageFleet(JoinedFleet):
    line = ""

    def copy_disk(self, source: str, target: str) -> None:
        """Power both hosts off, and give `target` a copy of the disk of `source`."""
        self.hosts[source].ssh("sync")
        for name in (source, target):
            self.hosts[name].power_cut()
        disk = self.hosts[target].directory / "up"
        shutil.rmtree(disk)
        subprocess.run(["cp", "-a", self.hosts[source].directory / "up", disk], check=True)

    def node_name(self, host: str) -> str:
        return tomllib.loads(self.hosts[host].ssh("cat /etc/vagus/agent.toml").stdout)["node"]

    def has_line(self, host: str) -> bool:
        return self.hosts[host].ssh("test -e /etc/vagus-join.sh", check=False).returncode == 0

    def online(self) -> set[str]:
        return {node["name"] for node in self.ctl_json("nodes") if node["online"]}

    def lines(self) -> list[dict]:
        return self.ctl_json("nodes lines")

    def refusals(self) -> set[str]:
        events = self.hosts[self.controller].ssh("vagusctl events --limit 500 --json").stdout
        return set(re.findall(r'"kind": ?"(line-[a-z-]+)"', events))

    def paths(self) -> dict[frozenset[str], dict[str, bool]]:
        """Return whether each path of each pair is proven."""
        pairs = self.ctl_json("links")
        return {frozenset(pair["nodes"]): {path["path"]: path["proven"] for path in pair["paths"]} for pair in pairs}


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> ImageFleet:
    release: Path = build_release(tmp_path_factory.mktemp("release"))
    fleet = ImageFleet(booted(*CLUSTER, *COPIES, real_tailscale=True))
    for name, packages in {"austin": "curl mosquitto", "tokyo": "curl", "pi1": "curl"}.items():
        fleet.run_on(name, f"DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends {packages}")
    fleet.send(release, *(item.name for item in release.glob("vagus-*")))
    fleet.run_on("austin", "cd vagus-*/ && ./install-release --release . --parts agent,controller --activate")
    fleet.run_on(
        "austin", f"cd vagus-*/ && vagus-controller setup --auto --yes --address {fleet.hosts['austin'].address}"
    )
    fleet.join("tokyo")
    return fleet


def test_two_copies_of_one_image_become_two_monitored_nodes(fleet: ImageFleet) -> None:
    fleet.line = fleet.run_on("austin", recipe("Create the line").replace("--count 50", "--count 2")).strip()
    fleet.run_on("pi1", f"echo kiosk > /etc/hostname; echo '127.0.1.1 kiosk' >> /etc/hosts; {LOG_OUT}")
    fleet.run_on("pi1", recipe("Prepare the image").replace("LINE", fleet.line))
    fleet.copy_disk("pi1", "pi2")
    for name in COPIES:
        fleet.hosts[name].boot()
    assert [(line["state"], line["nodes"]) for line in fleet.lines()] == [("valid", [])]
    for name in COPIES:
        fleet.run_on(name, f"systemctl is-active vagus-join; {tailscale_real.LOGIN}")

    fleet.until(lambda: len(fleet.online()) == 4)
    fleet.until(lambda: not any(map(fleet.has_line, COPIES)))
    names = {fleet.node_name(name) for name in COPIES}
    assert [name.startswith("kiosk-") for name in names] == [True, True]
    assert [(line["state"], set(line["nodes"])) for line in fleet.lines()] == [("used-up", names)]
    assert {node["name"] for node in fleet.ctl_json("nodes") if node["site"] == "Shops"} == names
    for file in ("keys.toml", "mqtt-password"):
        assert len({fleet.hosts[name].ssh(f"cat /etc/vagus/agent/{file}").stdout for name in COPIES}) == 2
    for name in COPIES:
        assert "wg-vagus" not in {link["ifname"] for link in json.loads(fleet.hosts[name].ssh("ip -json link").stdout)}
    assert fleet.refusals() == set()
    assert "Not authorized" not in fleet.hosts["austin"].ssh("vagusctl events --limit 500 --json").stdout


def test_only_the_cluster_has_a_backup_and_no_node_counts_as_a_clone(fleet: ImageFleet) -> None:
    nodes = fleet.online()
    expected = {frozenset((a, b)): {"overlay": True} for a in nodes for b in nodes if a != b}
    expected[frozenset(CLUSTER)] = {"overlay": True, "backup": True}
    fleet.until(lambda: fleet.paths() == expected)
    assert {node["liveness"]["state"] for node in fleet.ctl_json("nodes")} == {"fresh"}


def test_machine_that_repeats_the_line_after_a_controller_restart_stays_the_same_node(fleet: ImageFleet) -> None:
    name, lines = fleet.node_name("pi1"), fleet.lines()
    fleet.run_on("austin", "systemctl restart vagus-controller")
    fleet.until(lambda: len(fleet.online()) == 4)
    fleet.run_on("pi1", fleet.line)
    assert (fleet.node_name("pi1"), fleet.lines()) == (name, lines)


def test_copy_of_a_joined_machine_is_reported_and_refused(fleet: ImageFleet) -> None:
    original = fleet.node_name("pi1")
    fleet.copy_disk("pi1", "pi2")
    shutil.rmtree(fleet.hosts["pi2"].directory / "up/var/lib/tailscale")
    for name in COPIES:
        fleet.hosts[name].boot()
    fleet.run_on("pi2", tailscale_real.LOGIN)
    fleet.until(
        lambda: (original, "duplicate") in {(n["name"], n["liveness"]["state"]) for n in fleet.ctl_json("nodes")}
    )
    fleet.run_on("pi2", fleet.line, fails=True)
    assert fleet.refusals() == {"line-copy"}


def test_used_up_line_refuses_a_third_machine_before_installing_anything(fleet: ImageFleet) -> None:
    fleet.run_on("pi2", "vagus-agent uninstall --yes")
    fleet.run_on("pi2", fleet.line, fails=True)
    fleet.run_on("pi2", "test ! -e /opt/vagus/current; test ! -e /etc/vagus/agent")
    assert fleet.refusals() == {"line-copy", "line-used-up"}


def test_commands_for_cloud_init_join_the_machine_with_a_new_line(fleet: ImageFleet) -> None:
    fleet.line = fleet.run_on("austin", recipe("Create the line")).strip()
    [user_data] = re.findall(r"```yaml\n(.*?)```", (doc_commands.DOCS / RECIPE).read_text(), re.DOTALL)
    [script] = yaml.safe_load(user_data.replace("LINE", fleet.line))["runcmd"]
    fleet.run_on("pi2", script)
    name = fleet.node_name("pi2")
    assert (fleet.lines()[1]["state"], fleet.lines()[1]["nodes"]) == ("valid", [name])
    assert name in fleet.online()


def test_revoked_line_is_refused_and_its_node_stays(fleet: ImageFleet) -> None:
    fleet.run_on("austin", recipe("Revoke the line").replace("ID", fleet.lines()[1]["id"]))
    fleet.run_on("pi2", fleet.line, fails=True)
    assert [line["state"] for line in fleet.lines()] == ["used-up", "revoked"]
    assert "line-revoked" in fleet.refusals()
    assert fleet.node_name("pi2") in fleet.online()


def test_cluster_fails_over_beside_the_monitored_nodes(fleet: ImageFleet) -> None:
    austin, tokyo = (fleet.hosts[name] for name in CLUSTER)
    address = {host: host.ssh("tailscale ip -4").stdout.strip() for host in (austin, tokyo)}
    fleet.hosts.kill_overlay()
    pairs = ((austin, tokyo), (tokyo, austin))
    fleet.until(lambda: all("wg-vagus" in a.run(["ip", "route", "get", address[b]]).stdout for a, b in pairs))
    assert tokyo.ping(address[austin], source=address[tokyo]).answered == 3
