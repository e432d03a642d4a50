"""Tests how setup asks for, installs and removes the helper that runs smartctl."""

from __future__ import annotations

from subprocess import CompletedProcess

import pytest

from unit.install.new_node import new_node, set_up
from vagus_agent.diagnostics import upgrade_steps
from vagus_install import commands, remove
from vagus_install.apply import InstallRun
from vagus_install.machine import UNITS

SMARTCTL = "/usr/sbin/smartctl"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Like Debian's package, smartmontools enables smartd here, and starts it unless it is masked."""
    machine = new_node(tmp_path, monkeypatch)
    machine.masked, machine.apt_error, other_call = set(), "", machine.call

    def call(*command):
        match command:
            case ("systemctl", "mask" | "unmask", "--runtime", unit):
                machine.masked ^= {unit}
            case ("env", _, "apt-get", "install", *_) if machine.apt_error:
                return CompletedProcess(command, 100, "", machine.apt_error)
            case ("env", _, "apt-get", "install", *_):
                machine.put(SMARTCTL, "")
                machine.enabled |= {"smartmontools.service"}
                machine.active |= {"smartmontools.service"} - machine.masked
            case _:
                return other_call(*command)
        return CompletedProcess(command, 0, "", "")

    machine.call = call
    return machine


def attach(machine, *, removable=False):
    machine.put("/sys/block/sda/removable", f"{removable:d}\n")
    machine.put("/dev/sda", "")


def is_on(machine):
    is_active = "vagus-disks.socket" in machine.active
    assert machine.path(f"{UNITS}/vagus-disks@.service").exists() == is_active
    return is_active


@pytest.mark.parametrize(("removable", "yes"), [(False, True), (False, False), (True, True)])
def test_smartctl_needs_a_drive_and_consent_and_smartd_stays_off(machine, removable, yes):
    attach(machine, removable=removable)
    set_up(yes=yes)
    assert is_on(machine) == machine.path(SMARTCTL).exists() == (yes and not removable)
    assert ("smartmontools" in (machine.read("/etc/vagus/packages") or "")) == is_on(machine)
    assert "smartmontools.service" not in machine.active | machine.enabled | machine.masked
    assert "vagus-updates.socket" in machine.active
    remove.remove(InstallRun(machine), ["node"], remove_shared=False)
    assert not machine.active & {"vagus-disks.socket", "vagus-updates.socket"}
    assert machine.glob("/etc/vagus/*disks*") + machine.glob(f"{UNITS}/vagus-*") == []


def test_upgraded_node_lists_the_step_until_the_owner_has_chosen(machine):
    set_up()
    attach(machine)
    set_up(watch_disks=True, check=True)
    [note] = upgrade_steps.notes(machine.path("/etc"))
    assert ("--watch-disks" in note, machine.path(SMARTCTL).exists()) == (True, False)
    for choice in (True, False):
        set_up(watch_disks=choice)
        assert (is_on(machine), upgrade_steps.notes(machine.path("/etc"))) == (choice, [])


def test_owners_own_smartd_keeps_running(machine):
    machine.call("env", "", "apt-get", "install")
    set_up(watch_disks=True)
    assert "smartmontools.service" in machine.active & machine.enabled
    assert "smartmontools" not in (machine.read("/etc/vagus/packages") or "")


def test_failed_installation_names_the_error_and_the_next_step(machine):
    machine.apt_error, lines = "E: Unable to locate package smartmontools\n", []
    commands.set_up_node(lines.append, check=False, yes=False, watch_disks=True)
    [advice] = [line for line in lines if "Unable to locate" in line]
    assert ("--watch-disks" in advice, machine.masked) == (True, set())
    assert not any("vagus watches" in line for line in lines)
