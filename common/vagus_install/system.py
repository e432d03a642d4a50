"""Gives access to the local machine's files and commands. Tests pass a different root directory."""

from __future__ import annotations

import grp
import json
import os
import pwd
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from vagus_install import docker
from vagus_install.machine import CURRENT, InstallError, ShippedFiles
from vagus_runtime import text

_COMMAND_TIMEOUT_S: Final = 1800
# Tailscale's commands wait forever for a tailscaled that hangs. They normally take less than a second.
_TAILSCALE_TIMEOUT_S: Final = 30


class LocalSystem:
    def __init__(self, root: Path = Path("/")) -> None:
        self.root = root

    def path(self, name: str) -> Path:
        return self.root / name.lstrip("/")

    def glob(self, pattern: str) -> list[Path]:
        return sorted(self.root.glob(pattern.lstrip("/")))

    def read(self, name: str) -> str | None:
        """Return a file's text. Damaged settings and other programs' files are kept byte for byte."""
        if not (path := self.path(name)).is_file():
            return None
        if path.suffix == ".toml":
            with suppress(text.UnusableFile):
                return text.decode(path.read_bytes())
        return path.read_bytes().decode(errors="surrogateescape")

    def processes(self, prefix: str) -> dict[str, list[str]]:
        """Map the ID of each process whose program's name starts with `prefix` to its command line."""
        found, proc = {}, self.root / "proc"
        for pid in sorted(filter(str.isdigit, os.listdir(proc) if proc.is_dir() else ())):
            # The process may end at any moment.
            with suppress(OSError), open(f"{proc}/{pid}/cmdline", "rb", buffering=0) as file:
                command = file.read().decode(errors="replace").rstrip("\0 ").split("\0")
                if os.path.basename(command[0].partition(" ")[0]).startswith(prefix):
                    found[pid] = command
        return found

    def has(self, program: str) -> bool:
        return shutil.which(program, path=_search_path()) is not None

    def call(self, *command: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                errors="replace",
                env={**os.environ, "LC_ALL": "C.UTF-8", "PATH": _search_path()},
                timeout=_TAILSCALE_TIMEOUT_S if command[0] == "tailscale" else _COMMAND_TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            return subprocess.CompletedProcess(command, 127, "", str(error))

    def run(self, *command: str) -> str:
        """Run a command and return its output. Raises InstallError if the command fails."""
        result = self.call(*command)
        if result.returncode != 0:
            # With --quiet, systemctl does not say why a unit failed to start.
            hint = (
                f"see `sudo journalctl -u {command[-1]}`"
                if command[0] == "systemctl"
                else f"status {result.returncode}"
            )
            raise InstallError(f"{' '.join(command)} failed: {(result.stderr or result.stdout).strip() or hint}")
        return result.stdout

    def json(self, *command: str) -> Any:
        """Run a command and return its parsed JSON output, or None if it prints no valid JSON."""
        try:
            return json.loads(self.call(*command).stdout)
        except ValueError:
            return None

    def ids(self, user: str, group: str) -> tuple[int, int] | None:
        if docker.is_inside():
            return os.geteuid(), os.getegid()
        try:
            return pwd.getpwnam(user).pw_uid, grp.getgrnam(group).gr_gid
        except KeyError:
            return None

    def require_root_and_systemd(self) -> None:
        if docker.is_inside():
            # The image's only user owns all files. Its systemctl reaches only the services of its own container.
            if not self.path("/run/services").is_dir():
                raise InstallError(f"nothing was changed: start the container, and run this with `{docker.EXEC}`")
            return
        if os.geteuid() != 0:
            raise InstallError("nothing was changed: root is required: run this with sudo")
        if not self.path("/run/systemd/system").is_dir():
            raise InstallError(
                "nothing was changed: this machine does not run systemd; see docs/install.md#install-by-hand"
            )

    def shipped(self) -> ShippedFiles:
        """Return the example files of the active release, by name."""
        files = self.glob(f"{CURRENT}/lib/python3*/site-packages/vagus_*/examples/*")
        if not files:
            raise InstallError(f"nothing was changed: {CURRENT} has no release; see docs/install.md#install-a-release")
        return {file.name: file.read_text() for file in files}


def _search_path() -> str:
    return f"{os.environ.get('PATH', '/usr/bin')}:/usr/sbin:/sbin"
