"""Finds the other names of systemd services, such as Debian's sshd.service for ssh.service."""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from typing import Final

# An alias is a symbolic link in one of these directories. An entry in a later directory overrides an earlier one.
_DIRECTORIES: Final = (
    "run/systemd/generator.late",
    "lib/systemd/system",
    "usr/local/lib/systemd/system",
    "run/systemd/generator",
    "run/systemd/system",
    "etc/systemd/system",
)


class AliasFinder:
    """Reads the links from disk. Asking systemd would take one call for each service, at every poll."""

    def __init__(self, root: str) -> None:
        self._directories = [os.path.join(root, directory) for directory in _DIRECTORIES]
        self._modified: list[int] = []
        self._links: dict[str, str] = {}

    def aliases_of(self, units: Collection[str]) -> dict[str, str]:
        """Map each alias of the `units` to the unit's real name."""
        if (modified := list(map(_modified_ns, self._directories))) != self._modified:
            self._modified, self._links = modified, self._read_links()
        aliases = {}
        for alias, target in self._links.items():
            # The link may lead to another alias.
            name = self._links.get(target, target)
            if name in units:
                aliases[alias] = name
            elif alias.endswith("@.service") and name.endswith("@.service"):
                old, new = name.removesuffix(".service"), alias.removesuffix(".service")
                aliases |= {new + unit.removeprefix(old): unit for unit in units if unit.startswith(old)}
        return aliases

    def _read_links(self) -> dict[str, str]:
        targets = {}
        for directory in self._directories:
            with suppress(OSError), os.scandir(directory) as entries:
                for entry in entries:
                    if entry.name.endswith(".service") and entry.name.isascii():
                        targets[entry.name] = os.path.basename(os.readlink(entry) if entry.is_symlink() else entry)
        return {name: target for name, target in targets.items() if target != name and target.endswith(".service")}


def _modified_ns(directory: str) -> int:
    try:
        return os.stat(directory).st_mtime_ns
    except OSError:
        return 0
