"""Tests the broker's AppArmor rules as files. tests/kernel/test_apparmor.py has a kernel that enforces them."""

from __future__ import annotations

from pathlib import Path

import pytest

from unit.install.system_harness import FakeSystem
from vagus_install import playbook
from vagus_install.apply import InstallRun

PROFILE, LOCAL = "/etc/apparmor.d/mosquitto", "/etc/apparmor.d/local/mosquitto"
LOADED = "/sys/kernel/security/apparmor/profiles"
RELOAD = f"apparmor_parser --replace --skip-read-cache --write-cache {PROFILE}"
INSTALL = {"role": "broker", "state": "present", "description": {"unit": "[Service]\n"}, "shipped": {}}
UNINSTALL = {"role": "broker", "state": "absent"}


@pytest.fixture
def system(tmp_path: Path) -> FakeSystem:
    system = FakeSystem(tmp_path)
    system.put(PROFILE, "profile mosquitto /usr/sbin/mosquitto {\n  include if exists <local/mosquitto>\n}\n")
    system.put(LOADED, "mosquitto (enforce)\n")
    return system


@pytest.mark.parametrize("own", [None, "", "/srv/mqtt/** r,", "# Mine\n/etc/vagus/broker/** r,\n"])
def test_rules_load_before_the_broker_starts_and_uninstalling_restores_the_file(
    system: FakeSystem, own: str | None
) -> None:
    if own is not None:
        system.put(LOCAL, own)
    before = system.files()
    playbook.run_task(InstallRun(system, check=True), INSTALL)
    assert (system.files(), system.commands) == (before, [])

    assert playbook.run_task(InstallRun(system), INSTALL) == []
    assert system.commands.index(RELOAD) < system.commands.index("systemctl enable --quiet --now vagus-broker")
    playbook.run_task(again := InstallRun(system), INSTALL)
    assert again.changes == []

    playbook.run_task(InstallRun(system), UNINSTALL)
    assert (system.files(), system.commands[-1]) == (before, RELOAD)


def test_uninstalling_keeps_lines_that_the_owner_added_later(system: FakeSystem) -> None:
    playbook.run_task(InstallRun(system), INSTALL)
    system.put(LOCAL, system.read(LOCAL).replace("# END", "/inside r,\n# END") + "/after r,\n")
    playbook.run_task(InstallRun(system), UNINSTALL)
    assert system.read(LOCAL) == "/inside r,\n/after r,\n"


def test_unloaded_profile_stays_unloaded(system: FakeSystem) -> None:
    system.put(LOADED, "snap.mosquitto.mosquitto (enforce)\n")
    playbook.run_task(InstallRun(system), INSTALL)
    assert RELOAD not in system.commands


@pytest.mark.parametrize(("distribution", "has_rules"), [("debian", False), ("ubuntu", True)])
def test_only_ubuntu_gets_the_rules_before_the_profile(system: FakeSystem, distribution: str, has_rules: bool) -> None:
    system.path(PROFILE).unlink()
    system.put("/etc/os-release", f"ID={distribution}\n")
    assert playbook.run_task(InstallRun(system), INSTALL) == []
    assert system.path(LOCAL).exists() == has_rules


def test_profile_that_cannot_take_the_rules_is_reported(system: FakeSystem) -> None:
    system.put(PROFILE, "/usr/sbin/mosquitto {\n")
    system.failing_command = RELOAD
    no_include, broken = playbook.run_task(InstallRun(system), INSTALL)
    assert "include <local/mosquitto>" in no_include
    assert "(broken)" in broken
