"""Defines and runs the maintenance commands of `vagus-controller`.

The modules that implement the commands are imported only when a command runs, because the daemon does not need them.
"""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path
from typing import Any, Final

from vagus_install import docker

NAMES: Final = ("backup", "restore", "rotate-keys", "standby", "report", "bug-report")
_REPORT_KEYS: Final = ("interval_s", "mounts", "processes")


def add_commands(commands: Any, shared: argparse.ArgumentParser) -> None:
    """Add the maintenance commands to the subparsers `commands`. The parent parser `shared` provides --config."""
    backup = commands.add_parser("backup", parents=[shared], help="write settings, keys and history into one file")
    backup.add_argument("file", type=Path, metavar="FILE", help="such as vagus-backup.tar.gz")

    restore = commands.add_parser("restore", help="make this machine the controller of a backup")
    restore.add_argument("file", type=Path, metavar="FILE", help="what `backup` or `standby add` wrote")
    scope = restore.add_mutually_exclusive_group()
    scope.add_argument("--address", default="", help="where nodes reach this machine, if that has changed")
    restore.add_argument(
        "--release", type=Path, default=Path(), metavar="DIR", help="the release for nodes (default: this folder)"
    )
    restore.add_argument("--force", action="store_true", help="replace another fleet's controller, or other keys")
    scope.add_argument(
        "--only", nargs="+", metavar="ENTRY", help="bring back just these settings, checks or profiles: 'check NAS'"
    )

    keys = commands.add_parser("rotate-keys", parents=[shared], help="change all keys, on every node too")
    ssh_group = keys.add_mutually_exclusive_group()
    ssh_group.add_argument("--ssh-user", default="root", metavar="USER", help="root, or a user with passwordless sudo")
    ssh_group.add_argument("--no-ssh", action="store_true", help="only write each node's file, for you to copy")
    keys.add_argument(
        "--skip", action="append", default=[], metavar="NODE", help="leave this node or standby controller out"
    )
    keys.add_argument("--force", action="store_true", help="also while traffic is on the backup, or failover is paused")
    keys.add_argument("--receive", action="store_true", help=argparse.SUPPRESS)

    standby = commands.add_parser("standby", help="add or remove a second controller with its own broker")
    actions = standby.add_subparsers(dest="action", required=True)
    add_parser = actions.add_parser(
        "add", parents=[shared], help="announce it, and write the file that `restore` takes there"
    )
    add_parser.add_argument("address", metavar="ADDRESS", help="where nodes reach that machine: a name or an address")
    add_parser.add_argument("file", type=Path, metavar="FILE", help="such as standby.tar.gz")
    remove_parser = actions.add_parser("remove", parents=[shared], help="stop using the controller at this address")
    remove_parser.add_argument("address", metavar="ADDRESS", help="that controller's address")

    report = commands.add_parser("report", parents=[shared], help="show or change what all agents report")
    report.add_argument("--mounts", nargs="*", metavar="PATH", help="file systems whose usage is reported")
    report.add_argument("--processes", nargs="*", metavar="NAME", help="processes whose CPU and memory are reported")
    report.add_argument(
        "--interval", dest="interval_s", type=float, metavar="SECONDS", help="time between two readings"
    )
    report.add_argument("--reset", action="store_true", help="first go back to the agents' defaults")

    bug = commands.add_parser("bug-report", parents=[shared], help="collect settings, state and logs, without secrets")
    bug.add_argument(
        "file",
        type=Path,
        nargs="?",
        default=Path("vagus-controller-report.txt"),
        metavar="FILE",
        help="default: %(default)s",
    )


def run(options: argparse.Namespace) -> bool:
    """Run a maintenance command and return whether it succeeded. Raises `Refused`, `ConfigError` and `OSError`."""
    from vagus_controller.maintenance import backup, bring_back, bug_report, keys, machine, reporting, restore, standby

    if options.command == "restore" and options.only:
        with machine.maintenance_lock(), machine.outlasting_terminal(_echo) as echo:
            bring_back.bring_back(options.file, options.only, echo)
        return True
    if options.command == "restore":
        with machine.maintenance_lock():
            return restore.restore(
                options.file, options.address, options.release.absolute(), _echo, force=options.force
            )
    settings = options.config.absolute()
    if options.command == "bug-report":
        bug_report.collect(settings, options.file, _echo)
        return True
    if options.command == "report" and not (changes := _report_changes(options)):
        reporting.show(settings, _echo)
        return True
    with machine.maintenance_lock(), machine.outlasting_terminal(_echo) as echo:
        if options.command == "backup":
            backup.back_up(settings, options.file.absolute(), echo)
        elif options.command == "report":
            reporting.change(settings, changes, echo)
        elif options.command == "standby" and options.action == "add":
            standby.add(settings, options.address, options.file.absolute(), echo)
        elif options.command == "standby":
            standby.remove(settings, options.address, echo)
        elif options.receive:
            keys.receive(settings, sys.stdin.buffer.read())
        else:
            user = None if options.no_ssh else options.ssh_user
            return keys.rotate(settings, echo, user=user, skip=options.skip, force=options.force)
    return True


def _report_changes(options: argparse.Namespace) -> dict[str, object]:
    values = {key: getattr(options, key) for key in _REPORT_KEYS}
    return {key: value for key, value in values.items() if value is not None or options.reset}


def _echo(text: str) -> None:
    try:
        sys.stdout.write(docker.adapt(text) + "\n")
        sys.stdout.flush()
    except OSError:
        # The programs that a command starts later would fail on this output too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise
