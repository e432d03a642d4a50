"""Tests how the agent counts the pending updates, and when it runs apt."""

from __future__ import annotations

import asyncio
import os
from types import SimpleNamespace

import pytest

from vagus_agent.upkeep import updates
from vagus_agent.upkeep.updates import UpdateWatch
from vagus_protocol.messages import Updates

DAY_S, PUBLISHED_AT = 86_400, 1_790_000_000
STATUS = "var/lib/dpkg/status"
MAIN = "var/lib/apt/lists/deb.debian.org_debian_dists_trixie_InRelease"
SECURITY = "var/lib/apt/lists/deb.debian.org_debian-security_dists_trixie-security_InRelease"
OPENSSL = "Inst openssl [3.5.1-1] (3.5.1-1+deb13u1 Debian:13.2/stable, Debian-Security:13/stable-security [arm64]) []\n"
OTHERS = """\
The following packages have been kept back:
  docker-ce
Remv old-tool [1.0]
Inst libc6:armhf [2.41-12+rpt1] (2.41-13+rpt1 Raspberry Pi Foundation:stable [armhf]) [libc6:arm64 ]
Inst linux-image-6.12.62+rpt-rpi-v8 (1:6.12.62-1+rpt1 Raspberry Pi Foundation:stable [arm64])
Inst debian-security-support [1:13+2025.07.16] (1:13+2026.01.04 Debian:13.3/stable [all])
Conf openssl (3.5.1-1+deb13u1 Debian:13.2/stable, Debian-Security:13/stable-security [arm64])
"""


class Machine:
    def __init__(self, root):
        self.root, self.now, self.output, self.runs = root, 0.0, f"{OTHERS}{OPENSSL}done\n", 0
        for name in (STATUS, MAIN, SECURITY, updates.SOCKET[1:]):
            self.change(name)
        self.restart()

    def change(self, name):
        (file := self.root / name).parent.mkdir(parents=True, exist_ok=True)
        file.touch()
        os.utime(file, (0, PUBLISHED_AT + self.now))

    def restart(self):
        self.watch = UpdateWatch(str(self.root), "/state")

    async def request(self, *_):
        self.runs += 1
        if self.output is None:
            raise TimeoutError
        return self.output.encode()

    def poll(self, times=2):
        for _ in range(times):
            self.now += 30
            asyncio.run(self.watch.poll(self.now))
        return self.watch.latest


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = Machine(tmp_path)
    monkeypatch.setattr(updates, "request", machine.request)
    monkeypatch.setattr(updates, "time", SimpleNamespace(time=lambda: PUBLISHED_AT + machine.now))
    return machine


def test_only_installed_packages_count_and_apt_runs_again_after_an_upgrade_has_ended(machine):
    assert machine.poll(5) == Updates(pending=3, security=1, lists_at=PUBLISHED_AT, pending_s=0)
    machine.output = "done\n"
    for _ in range(3):
        machine.change(STATUS)
        machine.poll(1)
    assert machine.runs == 1
    assert machine.poll() == Updates(pending=0, security=0, lists_at=PUBLISHED_AT)


def test_security_updates_are_unknown_without_their_own_archive(machine):
    (machine.root / SECURITY).unlink()
    assert (machine.poll().pending, machine.poll().security) == (3, None)


@pytest.mark.parametrize(
    ("missing", "expected"),
    [([STATUS], None), ([MAIN, SECURITY], Updates(gap="no-lists")), ([updates.SOCKET[1:]], Updates(gap="no-helper"))],
)
def test_nothing_is_counted_without_apt_its_lists_or_the_helper(machine, missing, expected):
    for name in missing:
        (machine.root / name).unlink()
    assert (machine.poll(), machine.runs) == (expected, 0)


@pytest.mark.parametrize("output", [None, "", OPENSSL], ids=["hangs", "fails", "killed"])
def test_failure_gives_no_count_and_apt_runs_again_after_an_hour(machine, output):
    good, machine.output = machine.output, output
    assert (machine.poll(5), machine.runs) == (Updates(gap="error"), 1)
    machine.output = good
    machine.now += 3600
    assert machine.poll().pending == 3


def test_age_is_that_of_the_oldest_update_and_survives_a_restart(machine):
    machine.output = f"{OPENSSL}done\n"
    machine.poll()
    for machine.output, days in ((f"{OTHERS}{OPENSSL}done\n", 5), (f"{OTHERS}done\n", 5), (f"{OTHERS}done\n", 10)):
        machine.now += 5 * DAY_S
        machine.restart()
        assert machine.poll().pending_s == days * DAY_S


def test_need_for_a_reboot_is_known_without_the_helper(machine):
    (machine.root / updates.SOCKET[1:]).unlink()
    machine.change("run/reboot-required")
    machine.now += DAY_S
    assert machine.poll() == Updates(gap="no-helper", reboot_s=DAY_S)
