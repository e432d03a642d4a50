"""Runs the documented commands for manual installation, releases, backups and removal on booted hosts.

The tests share one fleet and must run in order. The constants below list what a user would replace.
unit/project/test_documented_steps.py lists the sections that are not run here.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import doc_commands
from hosts import BootedHost, HostPlacement, Hosts
from other_version import BUILT_VERSION
from playbook_fleet import REPOSITORY
from snapshot import differences
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.polling import until

NODES = ("tokyo", "austin", "berlin")
# The documentation uses phrases such as "on every node" to state where a step runs. This maps each phrase to test
# hosts. An empty tuple means the machine that builds the release.
LOCATIONS: Mapping[str, tuple[str, ...]] = {
    "on every node": NODES,
    "on austin": ("austin",),
    "on the node": ("tokyo",),
    "on the controller": ("austin",),
    "on the same machine": ("austin",),
    "in a clone of the repository": (),
    "from the machine that built it": (),
}
# Replace the addresses in the documentation, because the hosts' fake Tailscale tunnel accepts only the lab's.
ADDRESS_REPLACEMENTS = {"10.99.0.": "10.118.0.", "fd99::": "fd76::"}
# The edits that a user makes when the documentation opens a file in an editor, as (old, new) text by file.
EDITS: Mapping[str, tuple[tuple[str, str], ...]] = {
    "/etc/vagus/controller.toml": (('\nmode = "auto"', '\nmode = "recommend"'),),
}
# Extra edits that the documentation prescribes for austin's agent.toml: give it a public endpoint on port 51820.
ON_AUSTIN = {"# endpoint =": "endpoint =", "port = 52002": "port = 51820"}


def adapt_for_node(name: str, text: str) -> str:
    """Adapt commands for the node `name`. The documentation shows the commands for all nodes with tokyo's values."""
    if name == "tokyo":
        return text
    other = str(NODES.index(name) + 1)
    pairs = [("tokyo", name), ("Tokyo", name.capitalize())]
    pairs += [(f"{network}1", f"{network}{other}") for network in ("10.99.0.", "10.88.0.", "fd99::", "fd88::")]
    pairs.append(("52001", f"5200{other}"))
    return doc_commands.replace_all(doc_commands.replace_all(text, dict(pairs)), ON_AUSTIN if name == "austin" else {})


class ManualUser:
    """Simulates a user who follows the documentation."""

    def __init__(self, hosts: Hosts, out: Path) -> None:
        self.hosts = hosts
        self.out = out
        self.before = hosts["tokyo"].snapshot()

    def logs(self) -> str:
        return self.hosts.logs()

    def follow(self, page: str, title: str) -> list[str]:
        """Run every step of a documentation section, and return each step's output."""
        return [self.run_step(step) for step in doc_commands.steps(page, title, tuple(LOCATIONS))]

    def run_step(self, step: doc_commands.DocStep) -> str:
        if not LOCATIONS[step.where]:
            return self.run_on_builder(step.commands)
        with ThreadPoolExecutor() as pool:
            return "".join(pool.map(lambda name: self.run_on(name, step), LOCATIONS[step.where]))

    def run_on(self, name: str, step: doc_commands.DocStep) -> str:
        """Run a step in a root shell on the named host, applying `EDITS` wherever it opens an editor."""
        commands = adapt_for_node(name, step.commands) if step.where == "on every node" else step.commands
        host, output = self.hosts[name], ""
        for part in re.split(r"^sudo (nano .*)\n", commands, flags=re.MULTILINE):
            if part.startswith("nano "):
                self.edit(name, part.split()[1])
            elif part:
                output += self.shell(host, part)
        return output

    def shell(self, host: BootedHost, commands: str) -> str:
        text = doc_commands.replace_all(commands, {"sudo apt-get update\n": "", **ADDRESS_REPLACEMENTS})
        host.write("/run/step", f"set -e\n{text}\n")
        result = host.ssh("bash -l /run/step </dev/null", check=False, timeout_s=300)
        assert result.returncode == 0, f"on {host.name}:\n{text}\n--- output\n{result.stdout}{result.stderr}"
        return result.stdout

    def edit(self, name: str, file: str) -> None:
        host = self.hosts[name]
        text = host.ssh(["cat", file]).stdout
        for old, new in EDITS[file]:
            assert text.count(old) == 1, f"{file}: {old}"
            text = text.replace(old, new)
        host.ssh(["tee", file], input=doc_commands.replace_all(text, ADDRESS_REPLACEMENTS))

    def run_on_builder(self, commands: str) -> str:
        """Run commands on the machine that builds releases, which reaches the hosts by address with its own ssh key."""
        if "scp " in commands:
            for name in NODES:
                target = {
                    f"root@{name}": f"root@{self.hosts[name].address}",
                    "dist/": f"{self.out}/",
                    **ADDRESS_REPLACEMENTS,
                }
                text = doc_commands.replace_all(adapt_for_node(name, commands), target)
                self.hosts.run(["bash", "-ec", text.replace("scp ", f"scp -q {' '.join(self.hosts.ssh_options)} ")])
            return ""
        # Build only for the test hosts' platform, and write the release outside this clone.
        python = subprocess.run(["/usr/bin/python3", "-V"], check=True, capture_output=True, text=True).stdout.split()[
            1
        ]
        options = f"--platform x86_64 --python {python.rpartition('.')[0]} --out {self.out}"
        commands = commands.replace("--platform x86_64 --platform aarch64", options)
        result = subprocess.run(["bash", "-ec", commands], cwd=REPOSITORY, capture_output=True, text=True, check=False)
        assert result.returncode == 0, commands + result.stderr
        return result.stdout

    def until(self, ready: Callable[[], Any]) -> Any:
        return until(ready, lambda: self.hosts["austin"].ssh("vagusctl status; vagusctl links").stdout, every_s=0.5)

    def all_proven(self) -> bool:
        """Return whether `vagusctl links` shows that every path has passed its tests, as a move requires."""
        result = self.hosts["austin"].ssh("vagusctl links --json", check=False)
        pairs = json.loads(result.stdout) if result.returncode == 0 else []
        paths = [path for pair in pairs for path in pair["paths"]]
        return len(pairs) == 3 and len(paths) == 6 and all(path["proven"] for path in paths)

    def route_device(self, source: str, target: str) -> str:
        """Return the interface through which `source` actually routes traffic to `target`."""
        route = self.hosts[source].run(["ip", "route", "get", self.hosts[target].service]).stdout
        return route.split(" dev ")[1].split()[0]


# A script that installs the user's own mosquitto, as is common with Home Assistant, on the machine that will also run
# vagus's broker.
EXISTING_BROKER = """
DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends mosquitto mosquitto-clients
mosquitto_passwd -b -c /etc/mosquitto/passwd zigbee secret
chown mosquitto /etc/mosquitto/passwd
cat > /etc/mosquitto/conf.d/house.conf <<END
listener 1883
allow_anonymous false
password_file /etc/mosquitto/passwd
END
systemctl restart mosquitto
mosquitto_pub -u zigbee -P secret -r -t zigbee2mqtt/lamp -m on
"""


@pytest.fixture(scope="module")
def user(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> ManualUser:
    homes = {"tokyo": RouterSpec(), "berlin": CARRIER_GRADE}
    placements = {
        name: HostPlacement(f"10.118.0.{n}", f"fd76::{n}", home=name)
        for n, name in enumerate(NODES, 1)
        if name in homes
    }
    hosts = booted(*NODES, placements=placements, homes=homes)
    names = "".join(f"{host.address} {name} {name}.example.org\n" for name, host in hosts.items())
    for host in hosts.values():
        host.ssh("cat >> /etc/hosts", input=names)
    austin = hosts["austin"]
    austin.copy(hosts.dir / "id", "/root/.ssh/id_ed25519")
    austin.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n", "0600")
    austin.ssh(EXISTING_BROKER)
    return ManualUser(hosts, tmp_path_factory.mktemp("dist"))


def test_documented_commands_build_and_install_a_release(user: ManualUser) -> None:
    user.follow("recipes/releases.md", "Build a release")
    *_, output = user.follow("recipes/releases.md", "Install a release")
    assert json.loads(output)["active"] == BUILT_VERSION


def test_documented_manual_install_brings_up_a_healthy_fleet(user: ManualUser) -> None:
    user.follow("recipes/by-hand.md", "1. Install the release")
    user.follow("recipes/releases.md", "Install the controller's software")
    user.follow("recipes/by-hand.md", "2. Describe each node")
    *_, output = user.follow("recipes/by-hand.md", "3. Start broker and controller")
    assert "operator" in output
    user.follow("recipes/by-hand.md", "4. Start the agents")
    user.until(user.all_proven)
    for host in user.hosts.values():
        user.until(lambda host=host: host.ssh("vagus-agent doctor", check=False).returncode == 0)
    units = "vagus-agent vagus-tunnel"
    for name, host in user.hosts.items():
        extra = " vagus-broker vagus-controller" if name == "austin" else ""
        assert set(host.ssh(f"systemctl is-active {units}{extra}").stdout.split()) == {"active"}


def test_documented_failover_rehearsal_moves_traffic_to_the_backup_and_back(user: ManualUser) -> None:
    """After each documented step, check which interface the traffic actually uses."""
    devices = []
    for step in doc_commands.steps("recipes/by-hand.md", "5. Rehearse a failover", tuple(LOCATIONS)):
        user.run_step(step)
        device = "tailscale0" if "failback" in step.commands else "wg-vagus"
        user.until(
            lambda device=device: (
                {user.route_device("austin", "tokyo"), user.route_device("tokyo", "austin")} == {device}
            )
        )
        devices.append(device)
    assert devices == ["wg-vagus", "tailscale0"]


def test_documented_backup_and_restore_preserve_history(user: ManualUser) -> None:
    austin = user.hosts["austin"]
    before = json.loads(austin.ssh("vagusctl events --json -n 1000").stdout)
    user.follow("maintenance.md", "Back up")
    austin.ssh("systemctl stop vagus-controller && rm -r /var/lib/vagus-controller/*")
    user.follow("maintenance.md", "Restore")
    user.until(user.all_proven)
    after = json.loads(austin.ssh("vagusctl events --json -n 1000").stdout)
    assert before
    assert [event for event in before if event not in after] == []


def test_all_paths_work_after_the_documented_steps_to_change_keys_and_add_a_node(user: ManualUser) -> None:
    key = user.hosts["tokyo"].ssh("cat /etc/vagus/agent/keys.toml").stdout
    user.follow("recipes/change-keys.md", "Change keys without Ansible")
    assert user.hosts["tokyo"].ssh("cat /etc/vagus/agent/keys.toml").stdout != key
    user.until(user.all_proven)
    user.follow("recipes/by-hand.md", "Add or remove a node by hand")
    user.until(user.all_proven)


def test_all_paths_work_after_the_documented_upgrade_without_ansible(user: ManualUser) -> None:
    user.follow("recipes/releases.md", "Upgrade from a release")
    user.until(user.all_proven)


def test_mosquitto_that_the_user_already_runs_is_left_untouched(user: ManualUser) -> None:
    austin = user.hosts["austin"]
    assert austin.ssh("mosquitto_sub -u zigbee -P secret -t zigbee2mqtt/lamp -C 1 -W 10").stdout == "on\n"
    assert austin.ssh("ls /etc/mosquitto/conf.d").stdout.split() == ["README", "house.conf"]
    assert austin.ssh("systemctl show mosquitto -P NRestarts").stdout == "0\n"


def test_fleet_recovers_by_itself_after_controller_host_reboots(user: ManualUser) -> None:
    user.hosts["austin"].reboot()
    user.until(user.all_proven)


def test_documented_steps_remove_every_trace_of_vagus_from_a_node(user: ManualUser) -> None:
    tokyo, austin = user.hosts["tokyo"], user.hosts["austin"]
    user.follow("maintenance.md", "Uninstall")
    # Ignore the release directory in /root, which the user copied there.
    changes = differences(user.before, tokyo.snapshot())
    assert [line for line in changes if "vagus" in line and "/root/vagus-" not in line] == []
    assert [line for line in changes if line.startswith(("users", "groups", "rules", "routes", "links"))] == []
    settings = austin.ssh("cat /etc/vagus/controller.toml").stdout
    austin.ssh("cat > /etc/vagus/controller.toml", input=settings.replace('"tokyo", ', ""))
    user.follow("recipes/by-hand.md", "Add or remove a node by hand")
    user.follow("recipes/by-hand.md", "Clean up after a removed node")
    user.until(lambda: austin.ssh("vagusctl nodes --json", check=False).returncode == 0)
    assert {node["name"] for node in json.loads(austin.ssh("vagusctl nodes --json").stdout)} == {"austin", "berlin"}
