"""Keeps the second copy of a state file, in two hidden files that earlier releases and backups ignore.

    .NAME.CHECKSUM.copy         the content
    .NAME.CHECKSUM.MTIME.link   a hard link to the file, which had this content at this modification time

The link shows whether a program that keeps no copies has replaced the file. An inode number could not show that,
because file systems reuse those at once. The checksum is in the names, so it survives damage to both contents.

The files have no folder of their own, because the service could swap that for a symlink while root writes to it.
"""

from __future__ import annotations

import hashlib
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from vagus_controller.storage.comparison import FileHistory
from vagus_runtime import durable, text

# A file stays far below this size even with the maximum number of nodes, users, sessions or saved settings.
_MAX_BYTES: Final = 64 << 20
_PART: Final = re.compile(r"\.(?P<name>.+)\.(?P<checksum>[0-9a-f]{32})\.(?:copy|(?P<mtime>-?\d+)\.link)")


class CopyRecord(NamedTuple):
    checksum: str
    history: FileHistory


def checksum(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]


def size_limit(path: Path) -> int:
    """Return the limit for reading `path`. A read reserves that much memory, so it follows the file's size."""
    try:
        return min(path.stat().st_size + text.MAX_BYTES, _MAX_BYTES)
    except OSError:
        return text.MAX_BYTES


def copied_names(folder: Path) -> set[str]:
    return {part["name"] for part in _parts(folder)}


def _parts(folder: Path) -> list[re.Match[str]]:
    try:
        return list(filter(None, map(_PART.fullmatch, sorted(os.listdir(folder)))))
    except OSError:
        return []


class SecondCopies:
    """The copies of one file. There is more than one only during a write, or after an interrupted write."""

    def __init__(self, folder: Path, name: str) -> None:
        self._folder = folder
        self._name = name

    def path(self, digest: str) -> Path:
        return self._folder / f".{self._name}.{digest}.copy"

    def checksums(self) -> list[str]:
        return [part["checksum"] for part in self._own_parts() if not part["mtime"]]

    def find(self, file: os.stat_result) -> CopyRecord | None:
        """Return the record that was made for `file`, or else that of the only copy."""
        for part in self._own_parts():
            with suppress(OSError):
                if part["mtime"] and os.path.samestat(file, (self._folder / part[0]).lstat()):
                    is_untouched = file.st_mtime_ns == int(part["mtime"])
                    return CopyRecord(part["checksum"], FileHistory.UNTOUCHED if is_untouched else FileHistory.MODIFIED)
        digests = self.checksums()
        return CopyRecord(digests[0], FileHistory.REPLACED) if len(digests) == 1 else None

    def read(self, digest: str) -> bytes | None:
        """Return a copy's content, or None if it is missing or damaged."""
        try:
            data = text.read(self.path(digest), size_limit(self.path(digest)))[0]
        except text.UnusableFile:
            return None
        return data if checksum(data) == digest else None

    def add(self, file: Path, data: bytes) -> set[Path]:
        """Copy `file`, whose content is `data`, as far as the disk allows. Return the paths that belong to the copy."""
        digest = checksum(data)
        paths = {self.path(digest)}
        with suppress(OSError):
            before = file.lstat()
            link = self._link_path(digest, before)
            link.unlink(missing_ok=True)
            os.link(file, link, follow_symlinks=False)
            # Set the time back a little, so that even an edit within the same clock tick changes it.
            os.utime(link, ns=(before.st_atime_ns, before.st_mtime_ns - 1000), follow_symlinks=False)
            paths.add(link.replace(self._link_path(digest, link.lstat())))
        self.store(data)
        return paths

    def store(self, data: bytes) -> None:
        """Write the content of a copy, unless it is intact already or the disk refuses it."""
        if self.read(digest := checksum(data)) is None:
            with suppress(OSError):
                durable.write(self.path(digest), data)

    def paths(self) -> set[Path]:
        return {self._folder / part[0] for part in self._own_parts()}

    def remove(self, keep: set[Path] | None = None) -> None:
        for path in self.paths() - (keep or set()):
            with suppress(OSError):
                path.unlink()

    def _link_path(self, digest: str, file: os.stat_result) -> Path:
        return self._folder / f".{self._name}.{digest}.{file.st_mtime_ns}.link"

    def _own_parts(self) -> list[re.Match[str]]:
        return [part for part in _parts(self._folder) if part["name"] == self._name]
