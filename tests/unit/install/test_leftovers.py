"""Tests that uninstalling names what it leaves on a machine."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from unit.install.system_harness import FakeSystem
from vagus_install import commands, leftovers, remove
from vagus_install.machine import AGENT_TOML, CONTROLLER_TOML

SECRET = "s3cret"
BACKUP = "/var/backups/vagus-before-restore-20260101-000000.tar.gz"
SETTINGS = f"""
fleet_key_file = "/srv/fleet.key"
[mqtt]
password_file = "/etc/vagus/controller/mqtt-password"
[store]
url = "postgresql://vagus:{SECRET}@db.example.org/vagus"
[[notify]]
url_file = "/srv/phone.url"
"""


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSystem:
    machine = FakeSystem(tmp_path)
    monkeypatch.setattr(commands, "LocalSystem", lambda: machine)
    machine.put(CONTROLLER_TOML, SETTINGS)
    machine.put("/etc/vagus/packages", "mosquitto\n")
    for name in (BACKUP, "/root/standby.tar.gz", "/srv/fleet.key", "/srv/phone.url"):
        machine.put(name, SECRET)
    machine.put("/etc/vagus/controller/mqtt-password", SECRET)
    machine.put("/etc/wireguard/wg-vagus.conf", f"# Written by Ansible (role vagus_backup)\n{SECRET}")
    return machine


def uninstall(*, check: bool) -> str:
    output: list[str] = []
    commands.uninstall(remove.ROLES, output.append, check=check, yes=True, keep_addresses=False)
    return "\n".join(output)


def test_uninstall_names_exactly_the_key_files_that_remain_before_and_after(machine: FakeSystem) -> None:
    announced = uninstall(check=True).partition("It would leave:")[2]
    left = uninstall(check=False).partition("Left on this machine:")[2]

    files = (file for file in machine.root.rglob("*") if file.is_file())
    remaining = {f"/{file.relative_to(machine.root)}" for file in files if SECRET in file.read_text()}
    assert len(remaining) == 5
    assert set(re.findall(r"(/\S+), .*KEY", left)) == remaining
    assert left.startswith(announced)
    assert "apt-get purge mosquitto" in left
    assert "PostgreSQL" in left
    assert SECRET not in left


def test_mosquitto_is_listed_without_an_installation_record(machine: FakeSystem) -> None:
    machine.put("/etc/vagus/packages", "")
    machine.programs.add("mosquitto")
    assert "mosquitto" not in uninstall(check=True).partition("It would leave:")[2]
    machine.put("/etc/vagus/broker/mosquitto.conf", "")
    assert "sudo apt-get purge mosquitto" in uninstall(check=False).partition("Left on this machine:")[2]


def test_files_of_other_programs_are_not_listed(machine: FakeSystem) -> None:
    machine.put(AGENT_TOML, '[etcd]\nkey_file = "/srv/fleet.key"\n[[paths]]\ntunnel.key_file = "/srv/phone.url"\n')
    machine.put("/etc/wireguard/wg-vagus.conf", "# My own tunnel\n")
    assert [item.split(",")[0] for item in leftovers.find(machine, controller=False, everything=False)] == [
        "/srv/phone.url"
    ]


def test_broken_settings_do_not_stop_the_uninstall(machine: FakeSystem) -> None:
    machine.put(CONTROLLER_TOML, "[")
    assert f"any key file that {CONTROLLER_TOML} names" in uninstall(check=False)
    assert not machine.path(CONTROLLER_TOML).exists()
