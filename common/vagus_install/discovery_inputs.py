"""Records what discovery reads, and checks cheaply whether any of it has changed.

vagus-discover.service runs `python -m vagus_install.discovery_inputs`, and starts discovery unless that succeeds. Keep
this module's imports light, because they are most of the check's cost.

A record says that discovery has nothing to do while its inputs have these values. Each value is taken before discovery
uses the input, so a change during a run shows at the next check.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_install.system import LocalSystem

# Only the unit creates the folder. A reboot empties it.
FILE: Final = "/run/vagus-discover/inputs.json"
# Discovery runs after this many seconds in any case, because some file systems keep coarse times.
MAX_AGE_S: Final = 6 * 3600.0
# This command shows the advertised routes. The output of discovery's other commands does not affect its result.
_PREFS: Final = ("tailscale", "debug", "prefs")


class RecordingSystem(LocalSystem):
    """Gives access to `system`, and records the first value of each input, by its kind and name."""

    def __init__(self, system: LocalSystem) -> None:
        super().__init__(system.root)
        self._system = system
        self._inputs: dict[tuple[str, str], object] = {}

    def path(self, name: str) -> Path:
        path = self._system.path(name)
        # The times of files in /proc do not follow their content.
        if not name.startswith("/proc/"):
            self._inputs.setdefault(("path", name), _version(path))
        return path

    def glob(self, pattern: str) -> list[Path]:
        paths = self._system.glob(pattern)
        self._inputs.setdefault(("glob", pattern), _versions(paths))
        return paths

    def processes(self, prefix: str) -> dict[str, list[str]]:
        found = self._system.processes(prefix)
        self._inputs.setdefault(("processes", prefix), list(found))
        return found

    def call(self, *command: str) -> subprocess.CompletedProcess[str]:
        result = self._system.call(*command)
        if command == _PREFS:
            self._inputs.setdefault(("prefs", ""), result.stdout)
        return result

    def ids(self, user: str, group: str) -> tuple[int, int] | None:
        return self._system.ids(user, group)

    def save(self, now: float) -> None:
        # A missing or incomplete file only makes discovery run again.
        with suppress(OSError):
            inputs = [(kind, name, value) for (kind, name), value in self._inputs.items()]
            self._system.path(FILE).write_text(json.dumps({"at": now, "inputs": inputs}))


def are_unchanged(system: LocalSystem, now: float) -> bool:
    """Return whether discovery would find nothing to do. `now` is the monotonic time."""
    readers: dict[str, Callable[[str], object]] = {
        "path": lambda name: _version(system.path(name)),
        "glob": lambda pattern: _versions(system.glob(pattern)),
        "processes": lambda prefix: list(system.processes(prefix)),
        "prefs": lambda _: system.call(*_PREFS).stdout,
    }
    try:
        saved = json.loads(system.path(FILE).read_bytes())
        # Keep to discovery's order and stop at the first change, so that a hanging disk cannot hide withdrawn routes.
        is_recent = bool(0 <= now - saved["at"] < MAX_AGE_S)
        return is_recent and all(readers[kind](name) == value for kind, name, value in saved["inputs"])
    except (OSError, ValueError, LookupError, TypeError):
        return False


def _version(path: Path) -> list[int]:
    """Return a value that changes when the file, the folder's list of files, or a link to either changes."""
    version = []
    for read in (os.lstat, os.stat):
        with suppress(OSError, ValueError):
            info = read(path)
            version += [info.st_dev, info.st_ino, info.st_size, info.st_ctime_ns]
    return version


def _versions(paths: list[Path]) -> dict[str, list[int]]:
    return {str(path): _version(path) for path in paths}


if __name__ == "__main__":
    sys.exit(0 if are_unchanged(LocalSystem(), time.monotonic()) else 1)
