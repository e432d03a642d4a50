"""Installs a fleet on Debian hosts that have Ubuntu's Pythons, its sudo-rs, and the firewall of Oracle Cloud's images.

The tests share the fleet and must run in order.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from pathlib import Path

import pytest

import other_version
import ubuntu_programs
from base_root import run_checked
from hosts import Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import REPOSITORY
from user_scripts import TERMINAL_SCRIPT
from vagus_protocol import __version__
from wheelhouse import default_cache

# Each host's python3.
PYTHON3 = {"austin": "3.10", "tokyo": "3.12", "berlin": "3.14", "osaka": "3.10"}
SET_UP = "cd clone && scripts/set-up-controller --platform x86_64"
ORACLE = """iptables -A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
iptables -A INPUT -p icmp -j ACCEPT
iptables -A INPUT -i lo -j ACCEPT
iptables -A INPUT -p udp --sport 123 -j ACCEPT
iptables -A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
iptables -A INPUT -j REJECT --reject-with icmp-host-prohibited"""


def add_python(fleet: JoinedFleet, name: str, version: str) -> None:
    folder = ubuntu_programs.python(version)
    fleet.send(folder.parent, folder.name, to=name)
    fleet.run_on(name, f"mv {folder.name} /usr/lib && ln -s /usr/lib/{folder.name}/bin/python{version} /usr/bin")
    fleet.run_on(name, f"ln -s /usr/lib/{folder.name}/lib/python{version} /usr/lib")


def run_advice(fleet: JoinedFleet, output: str) -> None:
    """Run the commands of austin's manual steps. The host has no iptables, so use this machine's in its network."""
    for commands in re.findall(r"Run `(.*?)`", output):
        fleet.hosts["austin"].run(["sh", "-ec", commands.replace("sudo ", "")])


def agent_python(fleet: JoinedFleet, name: str) -> str:
    return Path(fleet.run_on(name, "readlink /proc/$(systemctl show -P MainPID vagus-agent)/exe").strip()).name


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> JoinedFleet:
    fleet, folder = JoinedFleet(booted(*PYTHON3, real_tailscale=True)), tmp_path_factory.mktemp("source")
    for name, version in PYTHON3.items():
        packages = "curl mosquitto openssl" if name == "austin" else "curl"
        fleet.run_on(name, f"apt-get install -y -qq --no-install-recommends {packages} </dev/null >/dev/null")
        add_python(fleet, name, version)
        fleet.run_on(name, f"rm /usr/bin/python3.11 && ln -sf python{version} /usr/bin/python3")
    fleet.hosts["austin"].run(["sh", "-ec", ORACLE])
    other_version.copy_source(folder / "clone", __version__)
    fleet.send(folder, "clone")
    return fleet


def test_setup_with_only_an_old_python_changes_nothing_and_says_what_to_install(fleet: JoinedFleet) -> None:
    output = fleet.run_on("austin", SET_UP, fails=True)
    assert output.startswith("Nothing was changed")
    assert "sudo apt-get install python3.11-venv" in output
    fleet.run_on("austin", "test ! -e /opt/vagus")


def test_setup_uses_a_newer_python_and_names_the_rule_that_keeps_nodes_out(fleet: JoinedFleet, tmp_path: Path) -> None:
    add_python(fleet, "austin", "3.14")
    fleet.send_build_cache(tmp_path / "dist", "x86_64")
    # austin cannot download the build tools for this Python either.
    builder = (ubuntu_programs.python("3.14") / "bin/python3.14", REPOSITORY / "packaging/release/build_release.py")
    run_checked([*builder, "--platform", "x86_64", "--python", "3.14", "--out", tmp_path / "other"], "the build")
    tools = [folder.name for folder in default_cache().glob("tools-cpython3.14*") if folder.is_dir()]
    fleet.send(default_cache(), *tools)
    for name in tools:
        fleet.run_on("austin", f"rm {name}/bin/python* && python3.14 -m venv --without-pip {name}")
        fleet.run_on("austin", f"mv {name} /opt/vagus/cache")

    output = fleet.run_on("austin", f"{SET_UP} --yes")
    assert agent_python(fleet, "austin") == "python3.14"
    # Tailscale has put one rule before the six.
    assert re.findall(r"To do: (.*?)\.", output) == [
        f"rule 7 of the iptables chain INPUT blocks {traffic}"
        for traffic in ("TCP 8883 and TCP 8119", "UDP 51820 and the backup's interface wg-vagus")
    ]

    line = fleet.run_on("austin", "vagusctl nodes add tokyo").strip()
    assert "Check that the controller runs" in fleet.run_on("tokyo", line, fails=True)
    run_advice(fleet, output)
    assert "To do" not in fleet.run_on("tokyo", line)
    assert agent_python(fleet, "tokyo") == "python3.12"
    assert "To do" not in fleet.run_on("austin", f"{SET_UP} --yes && vagus-agent setup")


def test_join_line_gets_its_answers_under_sudo_rs(fleet: JoinedFleet) -> None:
    fleet.hosts["berlin"].copy(ubuntu_programs.sudo_rs(), "/root/sudo")
    fleet.run_on("berlin", "install -m 4755 sudo /usr/bin/sudo && useradd -m ubuntu")
    fleet.hosts["berlin"].write("/etc/sudoers", "ubuntu ALL=(ALL) NOPASSWD: ALL\n", mode="0440")
    line = fleet.run_on("austin", "vagusctl nodes add berlin").strip()
    at_terminal = shlex.join(["runuser", "-u", "ubuntu", "--", "python3", "-c", TERMINAL_SCRIPT, f"sudo -V; {line}"])
    assert f"sudo-rs {ubuntu_programs.SUDO_RS}" in fleet.run_on("berlin", f"cd /; {at_terminal} </dev/null")
    # Only an answer allows these restarts.
    fleet.run_on("berlin", "test -e /etc/vagus/repair-tailscale")
    assert agent_python(fleet, "berlin") == "python3.14"


def test_join_line_refuses_an_old_python_and_then_finds_a_newer_one_beside_it(fleet: JoinedFleet) -> None:
    line = fleet.run_on("austin", "vagusctl nodes add osaka").strip()
    assert "sudo apt-get install python3.11-venv" in fleet.run_on("osaka", line, fails=True)
    fleet.run_on("osaka", "test ! -e /opt/vagus -a ! -e /etc/vagus")
    add_python(fleet, "osaka", "3.15")
    fleet.run_on("osaka", line)
    assert agent_python(fleet, "osaka") == "python3.15"
    fleet.until(lambda: [path["proven"] for pair in fleet.ctl_json("links") for path in pair["paths"]] == [True] * 12)


def test_upgrade_and_rollback_work_beside_an_old_python3(fleet: JoinedFleet) -> None:
    newer = f"{__version__}.post1"
    fleet.run_on("austin", f'sed -i \'s/"{__version__}"/"{newer}"/\' clone/common/vagus_protocol/__init__.py')
    fleet.run_on("austin", SET_UP)
    fleet.run_on("osaka", "vagus-agent upgrade")
    versions = dict.fromkeys(PYTHON3, __version__) | {"austin": newer}
    fleet.wait_for_versions(**versions | {"osaka": newer})
    fleet.run_on("osaka", "/opt/vagus/install-release --rollback --restart")
    fleet.wait_for_versions(**versions)
