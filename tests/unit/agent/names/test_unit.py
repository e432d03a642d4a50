"""Runs the shell code of vagus-names.service, with some of its commands replaced."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from support.sources import REPOSITORY
from unit.agent.names.machine import USER_LINES

PACKAGE = REPOSITORY / "agent/vagus_agent"
PRINTER = b"192.168.1.9 printer\n"
UDP_HEADER = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"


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


def wait(folder, events, *, until_s, stamps="stamps"):
    """Run wait.sh in virtual time, and return the times at which it ran the updater, and those at which it ran stat.

    `events` maps times to shell commands. The files `udp` and `udp6` stand for the kernel's tables.
    """
    (folder / "stamps").mkdir()
    (folder / "udp").write_text(UDP_HEADER)
    script = (PACKAGE / "names/wait.sh").read_text().replace("/proc/net/", "")
    cases = "".join(f"{at}) {command};; " for at, command in events.items())
    prelude = f"""
        RUNTIME_DIRECTORY={stamps} now=0
        read() {{ ((now += $2)); case $now in {cases} esac; return 142; }}
        stat() {{ echo $now >> stats; command stat "$@"; }}
        updater() {{ echo $now >> runs; ((now < {until_s})) || return 3; }}
    """
    assert run(["bash", "-c", prelude + script, "wait.sh", "agent", "missing\na file", "updater"], folder) == 3
    return [[*map(int, (folder / name).read_text().split())] for name in ("runs", "stats")]


@pytest.mark.parametrize("stamps", ["stamps", "", "unwritable"])
@pytest.mark.parametrize(
    ("has_agent", "runs"),
    [(False, [5, 20, 200, 250, 265, 445]), (True, [5, 20, 250, 265, 1165])],
    ids=["alone", "agent"],
)
@pytest.mark.slow
def test_updater_runs_after_a_change_and_periodically_until_it_fails(tmp_path, has_agent, runs, stamps):
    if has_agent:
        (tmp_path / "agent").symlink_to("an-invocation")
    assert wait(tmp_path, {250: ': > "a file"'}, until_s=400, stamps=stamps)[0] == runs


@pytest.mark.parametrize(
    "change",
    [
        'echo more >> "a file"',
        'rm "a file"',
        'touch -d 2001-01-01 older; mv older "a file"',
        'touch -d 2001-01-01 older; ln -sf older "a file"',
    ],
    ids=["appended", "deleted", "replaced by an older file", "replaced by a link"],
)
def test_changed_file_is_found_at_the_next_poll_and_other_polls_run_no_stat(tmp_path, change):
    (tmp_path / "a file").touch()
    os.utime(tmp_path / "a file", (1.5e9, 1.5e9))
    assert wait(tmp_path, {50: change}, until_s=200) == [[5, 20, 50, 65, 245], [5, 50]]


@pytest.mark.parametrize(
    ("table", "ends", "runs"),
    [
        ("udp", "00000000:0035 00000000:0000", [50, 65, 100]),
        ("udp6", f"{'0' * 32}:0035 {'0' * 32}:0000", [50, 65, 100]),
        ("udp", "0100007F:A035 0100007F:0035", [200]),
    ],
    ids=["IPv4 server", "IPv6 server", "client"],
)
def test_updater_runs_when_a_dns_server_starts_or_stops(tmp_path, table, ends, runs):
    line = f"  53: {ends} 07 00000000:00000000 00:00000000 00000000     0        0 4711 2 0000000000000000 0"
    events = {50: f"echo '{line}' >> {table}", 100: f": > {table}", 5: ': > "a file"'}
    assert wait(tmp_path, events, until_s=100)[0] == [5, 20, *runs]
