"""Reads and writes `accounts.json` and `sessions.json`.

Both the daemon and `vagus-controller users` change `accounts.json`; only the daemon writes `sessions.json`. They are
kept out of the database, so that a corrupt, full or unreachable database locks nobody out.

An account change is applied under a lock to the file's current contents, and takes effect only once it is on disk.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from vagus_controller.accounts.model import Book
from vagus_controller.accounts.sessions import Notes
from vagus_runtime.durable import directory_of, write
from vagus_runtime.versioned_file import own, read

ACCOUNTS: Final = "accounts.json"
SESSIONS: Final = "sessions.json"
VERSION: Final = 1


class AccountsFile:
    def __init__(self, directory: Path) -> None:
        self.path = own(directory / ACCOUNTS, VERSION)
        self.newer = directory / ACCOUNTS if self.path.name != ACCOUNTS else None
        self._stamp: tuple[int, ...] | None = None
        self._last = Book()

    def exists(self) -> bool:
        return os.path.lexists(self.path)

    def changed(self) -> bool:
        """Return whether the file has changed since the last call to `read` or `change`."""
        return self._look() != self._stamp

    def _look(self) -> tuple[int, ...] | None:
        try:
            found = os.stat(self.path)
        except OSError:
            return None
        return found.st_ino, found.st_mtime_ns, found.st_size

    def read(self) -> Book:
        """Read the accounts file. Raises `ConfigError`.

        If the file is missing, return the last known accounts, which are initially empty.
        """
        self._stamp = self._look()
        if self.exists():
            self._last = read(self.path, Book, VERSION)
        return self._last

    def remember(self, book: Book) -> Book:
        """Keep `book` in memory as the accounts to use while the file does not exist."""
        self._last = book
        return book

    def change(self, change: Callable[[Book], Book]) -> tuple[Book, Book]:
        """Apply `change` to the file under a lock, and return the old and the new accounts.

        Raises `ConfigError`, `OSError`, and any exception from `change`.
        """
        with _locked(self.path):
            old = self.read()
            new = change(old)
            write(self.path, msgspec.json.format(msgspec.json.encode(new), indent=1) + b"\n")
            self._stamp, self._last = self._look(), new
        return old, new


def read_notes(path: Path) -> Notes:
    """Read the sessions file, or return empty `Notes` if it is missing. Raises `ConfigError`."""
    return read(path, Notes, VERSION) if path.exists() else Notes()


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold a cross-process lock for `path`. The directory is locked, because each change replaces the file itself."""
    with directory_of(path) as directory:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
