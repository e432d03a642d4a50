"""Runs the documented commands for manual installation, releases, backups and removal on booted hosts.

The tests share one fleet and must run in order. The constants below list what a user would replace, and which sections
are not run here.
"""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import manual
from hosts import BootedHost, Hosts, Place
from site_fleet import REPOSITORY
from snapshot import differences
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.polling import PATIENCE_S
from vagus_protocol import __version__

NODES = ("tokyo", "austin", "berlin")
# Maps the documentation's phrases for where a step runs to the hosts; no hosts means the build machine.
PLACES: Mapping[str, tuple[str, ...]] = {
    "on every node": NODES,
    "on austin": ("austin",),
    "on the node": ("tokyo",),
    "on the controller": ("austin",),
    "on the same machine": ("austin",),
    "in a clone of the repository": (),
    "from the machine that built it": (),
}
# Replace the documented service addresses with the only ones that the hosts' Tailscale stand-in carries.
REPLACED = {"10.99.0.": "10.118.0.", "fd99::": "fd76::"}
SECTIONS_NOT_RUN = {
    ("install.md", "Set up the controller"): "tests/rollout/test_joining.py runs it",
    ("install.md", "Set up the controller from a clone"): "test_node_upgrade.py runs it",
    ("install.md", "Add a node"): "tests/rollout/test_joining.py runs it",
    ("install.md", "Install with pip"): "it has placeholders for the repository and the version",
    ("maintenance.md", "Remove a node that joined by a line"): "tests/rollout/test_joining.py runs it",
    **{
        ("maintenance.md", title): "test_second_day.py runs it"
        for title in (
            "Restore on a new machine",
            "Add a standby controller",
            "Change what agents report",
            "Collect a bug report",
        )
    },
    ("maintenance.md", "Upgrade"): "it needs Ansible: test_rollout.py runs these playbooks",
    ("maintenance.md", "From 0.2 to 0.3"): "it needs a fleet of release 0.2",
    ("maintenance.md", "History in PostgreSQL"): "it needs a PostgreSQL server",
}
# The edits that a user makes when the documentation opens a file in an editor, as (old, new) text by file.
EDITS: Mapping[str, tuple[tuple[str, str], ...]] = {
    "/etc/vagus/controller.toml": (('\nmode = "auto"', '\nmode = "recommend"'),),
}
# The changes that the documentation prescribes for austin's agent.toml.
ON_AUSTIN = {"# endpoint =": "endpoint =", "port = 52002": "port = 51820"}


def as_on(name: str, text: str) -> str:
    """Adapt commands for the node `name`. The documentation shows the commands for all nodes with tokyo's values."""
    if name == "tokyo":
        return text
    other = str(NODES.index(name) + 1)
    pairs = [("tokyo", name), ("Tokyo", name.capitalize())]
    pairs += [(f"{network}1", f"{network}{other}") for network in ("10.99.0.", "10.88.0.", "fd99::", "fd88::")]
    pairs.append(("52001", f"5200{other}"))
    return manual.replaced(manual.replaced(text, dict(pairs)), ON_AUSTIN if name == "austin" else {})


class Reader:
    """Simulates a user who follows the documentation."""

    def __init__(self, hosts: Hosts, out: Path) -> None:
        self.hosts = hosts
        self.out = out
        self.before = hosts["tokyo"].snapshot()

    def logs(self) -> str:
        return self.hosts.logs()

    def follow(self, page: str, title: str) -> list[str]:
        """Run every step of a documentation section, and return each step's output."""
        return [self.do(step) for step in manual.steps(page, title, tuple(PLACES))]

    def do(self, step: manual.Step) -> str:
        if not PLACES[step.where]:
            return self.at_home(step.commands)
        with ThreadPoolExecutor() as pool:
            return "".join(pool.map(lambda name: self.on(name, step), PLACES[step.where]))

    def on(self, name: str, step: manual.Step) -> str:
        """Run a step in a root shell on the named host, applying `EDITS` wherever it opens an editor."""
        commands = as_on(name, step.commands) if step.where == "on every node" else step.commands
        host, said = self.hosts[name], ""
        for part in re.split(r"^(nano .*)\n", commands, flags=re.MULTILINE):
            if part.startswith("nano "):
                self.edit(name, part.split()[1])
            elif part:
                said += self.shell(host, part)
        return said

    def shell(self, host: BootedHost, commands: str) -> str:
        text = manual.replaced(commands, REPLACED)
        host.write("/run/step", f"set -e\n{text}\n")
        done = host.ssh("bash -l /run/step </dev/null", check=False, timeout_s=300)
        assert done.returncode == 0, f"on {host.name}:\n{text}\n--- said\n{done.stdout}{done.stderr}"
        return done.stdout

    def edit(self, name: str, file: str) -> None:
        host = self.hosts[name]
        text = host.ssh(["cat", file]).stdout
        for old, new in EDITS[file]:
            assert text.count(old) == 1, f"{file}: {old}"
            text = text.replace(old, new)
        host.ssh(["tee", file], input=manual.replaced(text, REPLACED))

    def at_home(self, commands: str) -> str:
        """Run commands on the machine that builds releases, which reaches the hosts by address with its own ssh key."""
        if "scp " in commands:
            for name in NODES:
                target = {f"root@{name}": f"root@{self.hosts[name].address}", "dist/": f"{self.out}/", **REPLACED}
                text = manual.replaced(as_on(name, commands), target)
                self.hosts.run(["bash", "-ec", text.replace("scp ", f"scp -q {' '.join(self.hosts.ssh_options)} ")])
            return ""
        # Build only for the test hosts' platform, and write the release outside this clone.
        python = subprocess.run(["/usr/bin/python3", "-V"], check=True, capture_output=True, text=True).stdout.split()[
            1
        ]
        mine = f"--platform x86_64 --python {python.rpartition('.')[0]} --out {self.out}"
        commands = commands.replace("--platform x86_64 --platform aarch64", mine)
        done = subprocess.run(["bash", "-ec", commands], cwd=REPOSITORY, capture_output=True, text=True, check=False)
        assert done.returncode == 0, commands + done.stderr
        return done.stdout

    def until(self, ready: Callable[[], Any]) -> Any:
        deadline = time.monotonic() + PATIENCE_S
        while not (answer := ready()):
            assert time.monotonic() < deadline, self.hosts["austin"].ssh("vagusctl status; vagusctl links").stdout
            time.sleep(0.5)
        return answer

    def all_proven(self) -> bool:
        """Return whether `vagusctl links` shows every path as proven, which is required before moving traffic."""
        done = self.hosts["austin"].ssh("vagusctl links --json", check=False)
        pairs = json.loads(done.stdout) if done.returncode == 0 else []
        paths = [path for pair in pairs for path in pair["paths"]]
        return len(pairs) == 3 and len(paths) == 6 and all(path["proven"] for path in paths)

    def way(self, source: str, target: str) -> str:
        """Return the interface through which `source` actually routes traffic to `target`."""
        route = self.hosts[source].run(["ip", "route", "get", self.hosts[target].service]).stdout
        return route.split(" dev ")[1].split()[0]


def test_every_doc_section_with_commands_is_run_or_listed_as_skipped() -> None:
    source = Path(__file__).read_text()
    for page in ("install.md", "maintenance.md"):
        for title in manual.sections(page):
            assert (page, title) in SECTIONS_NOT_RUN or f'"{page}", "{title}"' in source, (page, title)


# Installs a user's own mosquitto, typical for Home Assistant, on the machine that will also run vagus's broker.
HOUSE = """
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
def reader(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> Reader:
    homes = {"tokyo": RouterSpec(), "berlin": CARRIER_GRADE}
    places = {name: Place(f"10.118.0.{n}", f"fd76::{n}", home=name) for n, name in enumerate(NODES, 1) if name in homes}
    hosts = booted(*NODES, places=places, homes=homes)
    names = "".join(f"{host.address} {name} {name}.example.org\n" for name, host in hosts.items())
    for host in hosts.values():
        host.ssh("cat >> /etc/hosts", input=names)
    austin = hosts["austin"]
    austin.copy(hosts.dir / "id", "/root/.ssh/id_ed25519")
    austin.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n", "0600")
    austin.ssh(HOUSE)
    return Reader(hosts, tmp_path_factory.mktemp("dist"))


def test_documented_commands_build_and_install_a_release(reader: Reader) -> None:
    reader.follow("install.md", "Build a release")
    *_, said = reader.follow("install.md", "Install a release")
    assert json.loads(said)["active"] == __version__


def test_documented_manual_install_brings_up_a_healthy_fleet(reader: Reader) -> None:
    reader.follow("install.md", "1. Install the release")
    reader.follow("install.md", "2. Describe each node")
    *_, said = reader.follow("install.md", "3. Start broker and controller")
    assert "operator" in said
    reader.follow("install.md", "4. Start the agents")
    reader.until(reader.all_proven)
    for host in reader.hosts.values():
        reader.until(lambda host=host: host.ssh("vagus-agent doctor", check=False).returncode == 0)
    units = "vagus-agent vagus-tunnel"
    for name, host in reader.hosts.items():
        more = " vagus-broker vagus-controller" if name == "austin" else ""
        assert set(host.ssh(f"systemctl is-active {units}{more}").stdout.split()) == {"active"}


def test_documented_failover_rehearsal_moves_traffic_and_fails_back(reader: Reader) -> None:
    """After each documented step, check which interface the traffic actually uses."""
    seen = []
    for step in manual.steps("install.md", "5. Rehearse a failover", tuple(PLACES)):
        reader.do(step)
        ways = "tailscale0" if "failback" in step.commands else "wg-vagus"
        reader.until(lambda ways=ways: {reader.way("austin", "tokyo"), reader.way("tokyo", "austin")} == {ways})
        seen.append(ways)
    assert seen == ["wg-vagus", "tailscale0"]


def test_documented_backup_and_restore_preserve_history(reader: Reader) -> None:
    austin = reader.hosts["austin"]
    before = json.loads(austin.ssh("vagusctl events --json -n 1000").stdout)
    reader.follow("maintenance.md", "Back up")
    austin.ssh("systemctl stop vagus-controller && rm -r /var/lib/vagus-controller/*")
    reader.follow("maintenance.md", "Restore")
    reader.until(reader.all_proven)
    after = json.loads(austin.ssh("vagusctl events --json -n 1000").stdout)
    assert before
    assert [event for event in before if event not in after] == []


def test_documented_key_rotation_and_node_addition_keep_paths_proven(reader: Reader) -> None:
    key = reader.hosts["tokyo"].ssh("cat /etc/vagus/agent/keys.toml").stdout
    reader.follow("maintenance.md", "Change keys without Ansible")
    assert reader.hosts["tokyo"].ssh("cat /etc/vagus/agent/keys.toml").stdout != key
    reader.until(reader.all_proven)
    reader.follow("maintenance.md", "Add or remove a node by hand")
    reader.until(reader.all_proven)


def test_documented_upgrade_without_ansible_keeps_paths_proven(reader: Reader) -> None:
    reader.follow("maintenance.md", "Upgrade without Ansible")
    reader.until(reader.all_proven)


def test_existing_mosquitto_on_controller_host_is_left_untouched(reader: Reader) -> None:
    austin = reader.hosts["austin"]
    assert austin.ssh("mosquitto_sub -u zigbee -P secret -t zigbee2mqtt/lamp -C 1 -W 10").stdout == "on\n"
    assert austin.ssh("ls /etc/mosquitto/conf.d").stdout.split() == ["README", "house.conf"]
    assert austin.ssh("systemctl show mosquitto -P NRestarts").stdout == "0\n"


def test_fleet_recovers_by_itself_after_controller_host_reboots(reader: Reader) -> None:
    reader.hosts["austin"].reboot()
    reader.until(reader.all_proven)


def test_documented_node_removal_leaves_nothing_of_vagus(reader: Reader) -> None:
    tokyo, austin = reader.hosts["tokyo"], reader.hosts["austin"]
    reader.follow("maintenance.md", "2. Remove vagus from the machine")
    # Ignore the release directory in /root, which the user copied there.
    found = differences(reader.before, tokyo.snapshot())
    assert [line for line in found if "vagus" in line and "/root/vagus-" not in line] == []
    assert [line for line in found if line.startswith(("users", "groups", "rules", "routes", "links"))] == []
    settings = austin.ssh("cat /etc/vagus/controller.toml").stdout
    austin.ssh("cat > /etc/vagus/controller.toml", input=settings.replace('"tokyo", ', ""))
    reader.follow("maintenance.md", "Add or remove a node by hand")
    reader.follow("maintenance.md", "3. Remove it from the fleet")
    reader.until(lambda: austin.ssh("vagusctl nodes --json", check=False).returncode == 0)
    assert {node["name"] for node in json.loads(austin.ssh("vagusctl nodes --json").stdout)} == {"austin", "berlin"}
