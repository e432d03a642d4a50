"""A state file that survives damage, because it has a second copy with a checksum.

The file itself keeps the format that earlier releases read, and has the last word: if someone replaces, edits or
deletes it, the copy follows. The copy is used only if the file is a damaged form of it (`comparison.py`).

A write prepares the new file, adds its copy, renames the file into place, and removes the old copy. Each copy is tied
to its own inode (`copies.py`), so the rename switches both at once, and a crash at any step leaves a matching pair.

Reading changes nothing and takes no lock, so it also works for root's programs, and on a read-only disk.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

import msgspec

from vagus_controller.models.records import Refused
from vagus_controller.storage.comparison import FileHistory, differs_by_one_bit, is_damaged_form
from vagus_controller.storage.copies import SecondCopies, checksum, size_limit
from vagus_controller.storage.in_place import replace_through_copy
from vagus_runtime import durable, text
from vagus_runtime.settings import ConfigError, require_private


class SaveError(Refused):
    """A change could not be written to disk, so it was not applied."""


class DamagedFile(ConfigError):
    """A file is damaged, and has no usable copy. `remains` is its content, if parts of that may be intact."""

    def __init__(self, path: Path, reason: str, remains: bytes) -> None:
        super().__init__([f"{path}: damaged ({reason}): restore it from a backup"])
        self.remains = remains


class FileCondition(Enum):
    # The file does not exist, or is not a regular file that this user may read.
    UNCHECKED = auto()
    INTACT = auto()
    # Another program wrote the file, and it is valid.
    CHANGED = auto()
    # The file is intact, but its copy is missing or damaged.
    NO_COPY = auto()
    RECOVERABLE = auto()
    LOST = auto()
    # Only the copy exists.
    DELETED = auto()


class _Inspection(NamedTuple):
    condition: FileCondition
    content: bytes = b""
    reason: str = ""
    # The earlier content of a changed file, if the change may also be damage.
    previous: bytes | None = None


@dataclass(frozen=True)
class StateFile:
    """The file `name` in the state `folder`. `validate` raises ValueError for content that cannot be used."""

    folder: Path
    name: str
    validate: Callable[[bytes], object]
    # Whether to refuse the file if other users can read it.
    is_secret: bool = True
    # Whether an owner may change the file by hand.
    is_editable: bool = False
    # Whether the controller can start afresh if the content is lost.
    is_disposable: bool = False
    # Whether it is a fault if the file disappears.
    is_permanent: bool = False
    # Matches valid content that counts as cut short, unless a copy shows that the owner wrote it.
    fragment: re.Pattern[bytes] | None = None

    @property
    def path(self) -> Path:
        return self.folder / self.name

    @property
    def copies(self) -> SecondCopies:
        return SecondCopies(self.folder, self.name.replace("/", "."))

    @property
    def damaged_path(self) -> Path:
        """Where the latest damaged content is preserved."""
        return self.folder / f"{self.name.replace('/', '.')}.damaged"

    @property
    def damaged_copy_path(self) -> Path:
        return self.damaged_path.with_suffix(".copy.damaged")

    @property
    def previous_path(self) -> Path:
        """Where the earlier content is preserved after a change that may be either an edit or damage."""
        return self.damaged_path.with_suffix(".previous")

    def read(self) -> bytes | None:
        """Return valid content, from the copy if necessary, or None if there is no file. Raises `ConfigError`."""
        if (recovered := self.recover()) is not None:
            return recovered
        try:
            data, mode = text.read(self.path, size_limit(self.path))
        except text.MissingFile:
            return None
        except text.UnusableFile as error:
            raise ConfigError([f"{self.path}: {error}"]) from None
        if self.is_secret:
            require_private(self.path, mode)
        if reason := self._error(data):
            raise DamagedFile(self.path, reason, data)
        return data

    def recover(self) -> bytes | None:
        """Return the copy's content if the file is damaged, and otherwise None. Raises `DamagedFile`."""
        found = self._inspect()
        if found.condition is FileCondition.LOST:
            raise DamagedFile(self.path, found.reason, found.content)
        return found.content if found.condition is FileCondition.RECOVERABLE else None

    def write(self, data: bytes, *, is_urgent: bool = False) -> None:
        """Replace the content, and sync it to disk. Raises OSError, but not if only the copy finds no room.

        On a full disk, an urgent JSON document takes the space of the second copy.
        """
        with self.locked():
            self.write_locked(data, is_urgent=is_urgent)

    def write_locked(self, data: bytes, *, is_urgent: bool = False) -> None:
        """Like `write`, for a caller that holds the lock."""
        try:
            self._replace(data)
        except OSError as error:
            may_overwrite = is_urgent and error.errno in (errno.ENOSPC, errno.EDQUOT)
            if not (
                may_overwrite and replace_through_copy(self.path, self.copies, msgspec.json.format(data, indent=-1))
            ):
                raise

    def _replace(self, data: bytes) -> None:
        if not os.path.lexists(self.path):
            # Write the file first, because a copy without its file would be reported as a loss.
            durable.write(self.path, data)
            self.copies.remove(keep=self.copies.add(self.path, data))
            return
        found = self._inspect()
        with suppress(OSError):
            if found.condition in (FileCondition.RECOVERABLE, FileCondition.LOST):
                self._preserve()
            self._preserve_previous(found)
        with durable.replacing(self.path) as stream:
            stream.write(data)
            stream.flush()
            current = self.copies.add(durable.partial_path(self.path), data)
        self.copies.remove(keep=current)

    def delete(self) -> None:
        self.copies.remove()
        self.path.unlink(missing_ok=True)
        with suppress(FileNotFoundError), durable.open_directory(self.path) as folder:
            os.fsync(folder)

    def repair(self) -> FileCondition:
        """Restore the file from its copy or the copy from the file, if the disk allows it. Return the new condition."""
        condition = self._inspect().condition
        if condition in (FileCondition.INTACT, FileCondition.UNCHECKED):
            return condition
        with suppress(OSError), self.locked():
            self._repair(self._inspect())
        return self._inspect().condition

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep other threads and processes from writing. The lock is on the folder, as a write replaces the file."""
        with durable.open_directory(self.damaged_path) as folder:
            fcntl.flock(folder, fcntl.LOCK_EX)
            yield

    def _repair(self, found: _Inspection) -> None:
        copy = self.copies.path(checksum(found.content))
        match found.condition:
            case FileCondition.RECOVERABLE:
                # Linking and renaming need no free space.
                self._preserve()
                copy.chmod(stat.S_IMODE(self.path.stat().st_mode))
                copy.replace(self.path)
                self.copies.remove(keep=self.copies.add(self.path, found.content))
            case FileCondition.CHANGED:
                self._preserve_previous(found)
                # Remove the outdated copy first, because it may be tied to the same inode.
                self.copies.remove(keep={copy})
                self.copies.add(self.path, found.content)
                # Another program may have written the file again meanwhile, which must not pass as damage later.
                if self.path.read_bytes() != found.content:
                    self.copies.remove()
            case FileCondition.NO_COPY:
                with suppress(FileNotFoundError):
                    copy.replace(self.damaged_copy_path)
                self.copies.store(found.content)
            case FileCondition.LOST if self.is_disposable:
                self.path.replace(self.damaged_path)
                self.copies.remove()
            case FileCondition.DELETED if not self.is_permanent:
                self.copies.remove()

    def _preserve(self) -> None:
        self.damaged_path.unlink(missing_ok=True)
        os.link(self.path, self.damaged_path, follow_symlinks=False)

    def _preserve_previous(self, found: _Inspection) -> None:
        if found.previous is not None:
            self.copies.path(checksum(found.previous)).replace(self.previous_path)

    def _inspect(self) -> _Inspection:
        try:
            before = self.path.lstat()
        except FileNotFoundError:
            return _Inspection(FileCondition.DELETED if self.copies.checksums() else FileCondition.UNCHECKED)
        except OSError:
            return _Inspection(FileCondition.UNCHECKED)
        if not (stat.S_ISREG(before.st_mode) and os.access(self.path, os.R_OK, effective_ids=True)):
            return _Inspection(FileCondition.UNCHECKED)
        found = self._compare(before)
        with suppress(OSError):
            after = self.path.lstat()
            if (after.st_ino, after.st_mtime_ns) == (before.st_ino, before.st_mtime_ns):
                return found
        # The file was written meanwhile, so the comparison means nothing.
        return _Inspection(FileCondition.UNCHECKED)

    def _compare(self, file: os.stat_result) -> _Inspection:
        record = self.copies.find(file)
        copy = self.copies.read(record.checksum) if record else None
        history = record.history if record else FileHistory.REPLACED
        try:
            data = text.read(self.path, size_limit(self.path))[0]
        except text.UnusableFile:
            if copy is not None and history is FileHistory.UNTOUCHED:
                return _Inspection(FileCondition.RECOVERABLE, copy)
            # The cause may pass, so this is no reason to discard the file.
            return _Inspection(FileCondition.UNCHECKED)
        if record and record.checksum == checksum(data):
            if history is not FileHistory.UNTOUCHED:
                return _Inspection(FileCondition.CHANGED, data)
            return _Inspection(FileCondition.NO_COPY if copy is None else FileCondition.INTACT, data)
        reason = self._error(data)
        if copy is not None and is_damaged_form(data, copy, history, is_valid=not reason, is_editable=self.is_editable):
            return _Inspection(FileCondition.RECOVERABLE, copy)
        if self.fragment and self.fragment.fullmatch(data) and (copy is None or history is FileHistory.REPLACED):
            reason = "it is cut short"
        if reason:
            return _Inspection(FileCondition.LOST, data, reason)
        if history is FileHistory.UNTOUCHED:
            return _Inspection(FileCondition.LOST, reason="wrong checksum")
        is_doubtful = copy is not None and differs_by_one_bit(data, copy)
        return _Inspection(FileCondition.CHANGED, data, previous=copy if is_doubtful else None)

    def _error(self, data: bytes) -> str:
        try:
            self.validate(data)
        except ValueError as error:
            return str(error)
        return ""
