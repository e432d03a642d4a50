"""Runs shell scripts as root, locally or over ssh on another machine of the fleet."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from vagus_controller.models.records import Refused
from vagus_install import docker

# Timeout for one command, in seconds. It leaves the user enough time to type an ssh password.
_COMMAND_TIMEOUT_S: Final = 120.0
_SSH_FAILED: Final = 255


class RootShell:
    """A root shell on one machine.

    `hosts` lists names or addresses of the machine, which are tried in order. An empty list means the local machine.
    `sockets` is a folder for ssh's control socket. The connection stays open, so that ssh asks about a password or host
    key only once.
    """

    def __init__(self, hosts: Sequence[str], user: str, sockets: Path) -> None:
        self._hosts = list(hosts)
        self._user = user
        options = ("ControlMaster=auto", f"ControlPath={sockets}/%C", "ControlPersist=900", "ConnectTimeout=10")
        self._ssh = ["ssh", "-T", "-l", user, *(argument for option in options for argument in ("-o", option))]

    def run(self, script: str, stdin: bytes = b"") -> bytes:
        """Run `script` with `stdin` as its input, and return its output. Raises `Refused` if the script fails."""
        command = ["sh", "-ec", script]
        remote = shlex.join(command if self._user == "root" else ["sudo", "-n", *command])
        failures = []
        for host in self._hosts or [""]:
            argv = [*self._ssh, "--", host, remote] if host else command
            try:
                result = subprocess.run(argv, input=stdin, capture_output=True, timeout=_COMMAND_TIMEOUT_S, check=False)
            except subprocess.TimeoutExpired:
                raise Refused(f"no answer within {_COMMAND_TIMEOUT_S:g} s") from None
            except FileNotFoundError:
                remedy = "use --no-ssh" if docker.is_inside() else "sudo apt-get install openssh-client"
                raise Refused(f"ssh is not installed: {remedy}") from None
            if result.returncode == 0:
                self._hosts = [host] if host else []
                return result.stdout
            failures += result.stderr.decode(errors="replace").strip().splitlines()[-1:] or [
                "it failed without a reason"
            ]
            if result.returncode != _SSH_FAILED:
                break
        raise Refused("; ".join(failures))

    def close(self) -> None:
        if len(self._hosts) == 1:
            try:
                subprocess.run([*self._ssh, "-O", "exit", "--", self._hosts[0]], capture_output=True, check=False)
            except FileNotFoundError:
                return
