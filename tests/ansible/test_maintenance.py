"""Runs the manual's maintenance commands on booted hosts that were added with one-line join commands.

The tests share one fleet and must run in order.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import doc_commands
from hosts import HostPlacement, Hosts
from playbook_fleet import REPOSITORY
from vagus_lab.polling import until

# austin is the VPS with the controller. It is lost and replaced by dallas, and paris later becomes the standby.
NAMES = ("austin", "tokyo", "dallas", "paris")
PLACEMENTS = {name: HostPlacement(f"100.64.0.{n}", f"fd7a:115c:a1e0::{n}") for n, name in enumerate(NAMES, 1)}
LOCATIONS = ("on austin", "on dallas", "on paris", "on the node", "on the controller", "on the same machine")

# Runs a restore in a terminal, and closes the terminal once the controller is stopped.
HANG_UP = """
import os, pty, sys
pid, terminal = pty.fork()
if not pid:
    os.execvp(sys.argv[1], sys.argv[1:])
output = b""
while b"2/4" not in output:
    output += os.read(terminal, 1000)
os.close(terminal)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


class Admin:
    def __init__(self, hosts: Hosts) -> None:
        self.hosts, self.dir = hosts, hosts.dir
        self.controller = "austin"

    def logs(self) -> str:
        return self.hosts.logs()

    def run_on(self, name: str, commands: str, *, status: int = 0) -> str:
        script = f"exec 2>&1 </dev/null; export DEBIAN_FRONTEND=noninteractive; set -e\n{commands}"
        result = self.hosts[name].ssh(script, check=False, timeout_s=300)
        sys.stdout.write(f"--- on {name}\n{commands}\n{result.stdout[-2500:]}\n")
        assert result.returncode == status, result.stdout
        return result.stdout

    def run_step(self, step: doc_commands.DocStep) -> str:
        name = {"on the node": "tokyo"}.get(step.where, step.where.removeprefix("on "))
        return self.run_on(
            name if name in NAMES else self.controller, step.commands.replace("sudo apt-get update\n", "")
        )

    def follow(self, page: str, title: str) -> str:
        return "".join(map(self.run_step, doc_commands.steps(page, title, LOCATIONS)))

    def install_software(self, name: str) -> None:
        [step] = doc_commands.steps("recipes/releases.md", "Install the controller's software", LOCATIONS)
        self.run_step(step._replace(where=f"on {name}"))

    def copy_file(self, file: str, source: str, target: str) -> None:
        self.hosts[target].ssh(f"base64 -d > {file}", input=self.hosts[source].ssh(f"base64 {file}").stdout)

    def join(self, name: str) -> None:
        self.run_on(name, self.hosts[self.controller].ssh(f"vagusctl nodes add {name}").stdout)

    def ctl_json(self, command: str, host: str = "") -> Any:
        result = self.hosts[host or self.controller].ssh(f"vagusctl {command} --json", check=False)
        return json.loads(result.stdout) if result.returncode == 0 else []

    def wait_until_proven(self, *pairs: str) -> None:
        def proven() -> set[str]:
            return {
                pair["name"] for pair in self.ctl_json("links") if [p["proven"] for p in pair["paths"]] == [True, True]
            }

        until(lambda: proven() >= set(pairs), lambda: self.run_on(self.controller, "vagusctl links"), every_s=2)


@pytest.fixture(scope="module")
def admin(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> Admin:
    out: Path = tmp_path_factory.mktemp("dist")
    subprocess.run([REPOSITORY / "scripts/build-release", "--platform", "x86_64", "--out", out], check=True)
    [release] = out.glob("vagus-*")
    subprocess.run(["tar", "-C", out, "-cf", out / "release.tar", release.name], check=True)
    admin = Admin(booted(*NAMES, placements=PLACEMENTS))
    hosts = admin.hosts
    for name, host in hosts.items():
        host.ssh("cat >> /etc/hosts", input="".join(f"{h.address} {n}.example.org\n" for n, h in hosts.items()))
        if name != "tokyo":
            host.copy(out / "release.tar", "/root/release.tar")
            host.ssh("tar -xf release.tar && rm release.tar")
    hosts["dallas"].copy(hosts.dir / "id", "/root/.ssh/id_ed25519")
    hosts["dallas"].write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n", "0600")
    admin.run_on("tokyo", "apt-get install -y -q --no-install-recommends curl")
    admin.install_software("austin")
    admin.follow("recipes/releases.md", "Set up the controller from a release")
    admin.join("austin")
    admin.join("tokyo")
    return admin


def test_all_agents_get_their_reporting_settings_from_the_controller(admin: Admin) -> None:
    assert "2/2" in admin.follow("configuration.md", "Change what agents report")
    until(lambda: all("/data" in json.dumps(node["report"]) for node in admin.ctl_json("nodes")), every_s=2)
    admin.run_on("austin", "vagus-controller report --mounts data", status=2)
    assert "mounts: not set" in admin.run_on("austin", "vagus-controller report --reset")


def test_bug_reports_contain_no_secrets(admin: Admin) -> None:
    admin.follow("troubleshooting.md", "Collect a bug report")
    password = admin.run_on("austin", "cat /var/lib/vagus-controller/first-password").strip()
    for name, program in (("austin", "controller"), ("tokyo", "agent")):
        host = admin.hosts[name]
        report = host.ssh(f"cat vagus-{program}-report.txt").stdout
        files = "/etc/vagus/*/{*.key,*password,keys.toml} /var/lib/vagus-controller/token"
        secrets = host.ssh(f"cat {files} | grep -oE '[[:alnum:]+/_-]{{20,}}'").stdout.split()
        assert len(secrets) > 3
        assert [secret for secret in (*secrets, password) if secret in report] == []
        assert "session with broker" in report


def test_restore_keeps_the_settings_and_outlasts_its_terminal(admin: Admin) -> None:
    admin.hosts["austin"].write("/root/hang_up.py", HANG_UP, "0644")
    admin.run_on("austin", "vagus-controller backup same.tar.gz; echo '# later' >> /etc/vagus/controller.toml")
    admin.run_on("austin", "python3 hang_up.py vagus-controller restore same.tar.gz")
    admin.run_on("austin", "systemctl is-active --quiet vagus-controller; grep later /etc/vagus/controller.toml")
    admin.wait_until_proven("austin--tokyo")
    [command] = [
        line for line in admin.run_on("austin", "vagus-controller restore same.tar.gz").splitlines() if "cp " in line
    ]
    admin.run_on("austin", command)
    admin.run_on("austin", "grep later /etc/vagus/controller.toml", status=1)
    admin.wait_until_proven("austin--tokyo")


def test_lost_controller_is_restored_under_another_host_name(admin: Admin) -> None:
    before = admin.ctl_json("events -n 1000")
    admin.follow("maintenance.md", "Back up")
    admin.copy_file("/root/vagus-backup.tar.gz", "austin", "dallas")
    admin.hosts["austin"].power_cut()
    admin.controller = "dallas"
    admin.install_software("dallas")
    admin.follow("recipes/move-controller.md", "Restore on a new machine")
    admin.wait_until_proven("austin--tokyo")
    after = admin.ctl_json("events -n 1000")
    assert before
    assert [event for event in before if event not in after] == []
    admin.run_on("dallas", "vagus-controller restore vagus-backup.tar.gz --address dallas.example.org")
    admin.run_on("tokyo", "systemctl restart vagus-agent")
    admin.wait_until_proven("austin--tokyo")


def test_newly_added_standby_controller_sees_all_nodes(admin: Admin) -> None:
    first_step, second_step = doc_commands.steps(
        "recipes/standby-controller.md", "Add a standby controller", ("on the first controller", "on paris")
    )
    admin.run_step(first_step)
    admin.copy_file("/root/standby.tar.gz", "dallas", "paris")
    admin.install_software("paris")
    admin.run_step(second_step)
    assert [node["online"] for node in admin.ctl_json("nodes", "paris")] == [True, True]


def test_key_rotation_reaches_the_nodes_and_the_standby_controller(admin: Admin) -> None:
    def keys() -> list[str]:
        files = {"tokyo": "agent/keys.toml agent/mqtt-password ca.pem", "paris": "controller/fleet.key broker/key.pem"}
        digests = (admin.hosts[name].ssh(f"cd /etc/vagus && sha256sum {paths}").stdout for name, paths in files.items())
        return "".join(digests).splitlines()

    before = keys()
    admin.run_on("dallas", "vagus-controller backup old-keys.tar.gz")
    admin.run_on("dallas", "vagus-controller rotate-keys --ssh-user nobody", status=1)
    assert keys() == before
    assert "2/2" in admin.follow("recipes/change-keys.md", "Change keys without Ansible")
    assert not set(keys()) & set(before)
    admin.wait_until_proven("austin--tokyo")
    assert "roster.json: " not in admin.hosts["tokyo"].ssh("journalctl -u vagus-agent").stdout


def test_restore_of_an_older_backup_keeps_the_rotated_keys(admin: Admin) -> None:
    digests = "cd /etc/vagus && sha256sum controller/fleet.key broker/ca.key broker/ca.pem"
    rotated = admin.run_on("dallas", digests)
    admin.run_on("dallas", "vagus-controller restore old-keys.tar.gz")
    assert admin.run_on("dallas", digests) == rotated
    admin.wait_until_proven("austin--tokyo")


def test_key_rotation_resumes_after_it_was_killed(admin: Admin) -> None:
    key = "/etc/vagus/controller/fleet.key"
    admin.run_on(
        "dallas",
        f"""cp {key} old.key; vagus-controller rotate-keys --skip tokyo >log &
        timeout 100 sh -c 'while cmp -s old.key {key}; do sleep 0.02; done'; kill -KILL $!; cp {key} new.key""",
    )
    output = admin.run_on("dallas", f"vagus-controller rotate-keys --skip tokyo; cmp new.key {key}")
    assert "tokyo" in output
    admin.run_on("dallas", "cp /etc/vagus/nodes/tokyo.tar NODE.tar")
    admin.copy_file("NODE.tar", "dallas", "tokyo")
    admin.run_on("tokyo", output.splitlines()[-1])
    admin.wait_until_proven("austin--tokyo")


def test_standby_controller_can_add_and_remove_nodes_while_the_main_controller_is_down(admin: Admin) -> None:
    admin.hosts["dallas"].power_cut()
    admin.controller = "paris"
    admin.run_on("paris", "vagusctl nodes remove austin")
    # Removing a node restarts the controller, which then forgets the node.
    until(lambda: [(node["name"], node["online"]) for node in admin.ctl_json("nodes")] == [("tokyo", True)], every_s=2)
    admin.join("paris")
    admin.wait_until_proven("paris--tokyo")
    admin.hosts["dallas"].boot()

    def online() -> dict[str, bool]:
        return {node["name"]: node["online"] for node in admin.ctl_json("nodes", "dallas")}

    until(lambda: online() == {"paris": True, "tokyo": True}, lambda: str(online()), every_s=2)
    admin.wait_until_proven("paris--tokyo")


def test_fleet_keeps_running_after_the_standby_removes_the_dead_controller(admin: Admin) -> None:
    admin.hosts["dallas"].power_cut()
    admin.run_on("paris", "vagus-controller standby remove dallas.example.org")
    roster = "cat /var/lib/vagus-agent/roster.json"

    def former() -> list[str]:
        return list(json.loads(admin.hosts["tokyo"].ssh(roster).stdout)["body"]["former_brokers"])

    until(lambda: former() == ["austin.example.org", "dallas.example.org"], every_s=2)
    admin.wait_until_proven("paris--tokyo")
