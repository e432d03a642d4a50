"""Runs the shell code of vagus-names.service, with some of its commands replaced."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from sources import REPOSITORY
from unit.agent.names.machine import USER_LINES

PACKAGE = REPOSITORY / "agent/vagus_agent"
PRINTER = b"192.168.1.9 printer\n"


def run(argv, folder, **commands):
    """Run `argv` in `folder`. Each keyword replaces a command with a shell script."""
    for name, script in commands.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
    return subprocess.run(argv, cwd=folder, env=environment, timeout=60, check=False).returncode


def stop_unit(machine, python="false", **commands):
    unit = (PACKAGE / "examples/vagus-names.service").read_text().replace("\\\n", " ")
    [command] = re.findall(r"^ExecStopPost=-(.*)", unit, re.MULTILINE)
    command = command.replace("$$", "$").replace("/etc/hosts", str(machine.file))
    run(shlex.split(command.replace("/opt/vagus/current/bin/python", python)), machine.root, **commands)
    assert sorted(file.name for file in machine.file.parent.iterdir()) == ["hosts", "resolv.conf"]


@pytest.mark.parametrize("python", [sys.executable, "false"], ids=["working release", "broken release"])
@pytest.mark.parametrize("later", [b"", PRINTER])
def test_stopping_the_unit_restores_the_file(machine, python, later):
    machine.names_of_vps()
    machine.file.write_bytes(machine.file.read_bytes() + later)
    machine.file.chmod(0o664)
    stop_unit(machine, python)
    assert (machine.file.read_bytes(), machine.file.stat().st_mode & 0o777) == (USER_LINES + later, 0o664)


def test_new_file_is_on_the_disk_before_it_replaces_the_old_one(machine):
    machine.names_of_vps()
    stop_unit(machine, sync='cp "$1" synced', mv=f'cp synced on-disk; exec {shutil.which("mv")} "$@"')
    assert (machine.root / "on-disk").read_bytes() == machine.file.read_bytes() == USER_LINES


@pytest.mark.parametrize("slow", ["sync", "mv"])
def test_line_that_is_appended_while_the_unit_stops_is_kept(machine, slow):
    machine.names_of_vps()
    (machine.root / "line").write_bytes(PRINTER)
    stop_unit(machine, **{slow: f'cat line >> etc/hosts; : > line; exec {shutil.which(slow)} "$@"'})
    assert machine.file.read_bytes() == USER_LINES + PRINTER


@pytest.mark.parametrize(
    ("has_agent", "runs"),
    [(False, [5, 20, 200, 250, 265, 445]), (True, [5, 20, 250, 265, 1165])],
    ids=["alone", "agent"],
)
@pytest.mark.slow
def test_updater_runs_after_a_change_and_periodically_until_it_fails(tmp_path, has_agent, runs):
    (tmp_path / "now").write_text("0")
    if has_agent:
        (tmp_path / "agent").symlink_to("an-invocation")
    # The clock advances without waiting, and a watched file appears after 250 s.
    sleep = 'read -r now < now; now=$((now + $1)); echo $now > now; [ $now != 250 ] || : > "a file"'
    updater = "read -r now < now; echo $now >> runs; [ $now -lt 400 ] || exit 3"
    argv = ["sh", PACKAGE / "names/wait.sh", "agent", "missing\na file", "updater"]
    # The sockets of the machine that runs the test must not count.
    assert run(argv, tmp_path, sleep=sleep, updater=updater, grep="") == 3
    assert [*map(int, (tmp_path / "runs").read_text().split())] == runs
