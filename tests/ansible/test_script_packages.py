"""Tests how scripts/demo and the other scripts install Debian's packages on a machine with systemd."""

from __future__ import annotations

from collections.abc import Callable

from hosts import Hosts
from support.sources import REPOSITORY

# The host has no network. Its package lists and apt's cache already have these packages.
INSTALL = """bash -euc '
apt-get() {{ [ "$2" = update ] || command apt-get "$@"; }}
. /root/scripts/lib
need_packages {}' 2>&1"""
LOCKED = {
    "apt/lists/lock": "bash -euc '. scripts/lib; quiet_apt update -o Dir::Etc::SourceList=- --no-list-cleanup'",
    "dpkg/lock-frontend": INSTALL.format("rsync"),
}
HOLD_LOCK = """
import fcntl, subprocess, sys
with open(sys.argv[1], "w") as lock:
    fcntl.lockf(lock, fcntl.LOCK_EX)
    script = subprocess.Popen(sys.argv[2], shell=True, stdout=subprocess.PIPE, text=True)
    print(next(line for line in script.stdout if "Waiting" in line))
sys.exit(script.wait())
"""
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

    # The other program ends only after the script has said that it waits.
    for lock, command in LOCKED.items():
        host.ssh(["python3", "-c", HOLD_LOCK, f"/var/lib/{lock}", command], timeout_s=300)
    host.ssh("rsync --version")

    failure = host.ssh(INSTALL.format("no-such-package"), check=False)
    assert failure.returncode == 1
    assert "Unable to locate package" in failure.stdout
