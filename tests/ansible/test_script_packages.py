"""Tests how scripts/demo and the other scripts install Debian's packages on a machine with systemd."""

from __future__ import annotations

from collections.abc import Callable

from hosts import Hosts
from sources import REPOSITORY

# The host has no network. Its package lists and apt's cache already have these packages.
INSTALL = """bash -euc '
apt-get() {{ [ "$2" = update ] || command apt-get "$@"; }}
. /root/scripts/lib
need_packages {}' 2>&1"""
STATE = "systemctl show --value -p ExecMainPID -p UnitFileState mosquitto"


def test_new_services_never_start_and_existing_ones_are_left_alone(booted: Callable[..., Hosts]) -> None:
    host = booted("laptop")["laptop"]
    host.ssh("mkdir /root/scripts")
    host.write("/root/scripts/lib", (REPOSITORY / "scripts/lib").read_text())

    announcement, _ = host.ssh(INSTALL.format("mosquitto procps"), timeout_s=300).stdout.splitlines()
    assert announcement.endswith(": mosquitto")
    assert host.ssh(STATE).stdout.split() == ["0", "disabled"]
    # An upgrade of the package runs its scripts again.
    host.ssh("dpkg-reconfigure -f noninteractive mosquitto")
    assert host.ssh(STATE).stdout.split() == ["0", "disabled"]
    host.reboot()
    assert host.ssh(STATE).stdout.split() == ["0", "disabled"]

    running = host.ssh(f"systemctl enable --now mosquitto >&2 && {STATE}").stdout
    host.ssh(INSTALL.format("mosquitto mosquitto-clients"), timeout_s=300)
    assert host.ssh(STATE).stdout == running

    failure = host.ssh(INSTALL.format("no-such-package"), check=False)
    assert failure.returncode == 1
    assert "Unable to locate package" in failure.stdout
