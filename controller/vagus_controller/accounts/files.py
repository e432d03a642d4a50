"""The two files: `accounts.json`, which people change (here, and by `vagus-controller users`), and `sessions.json`,
which only the daemon writes. Neither is in the store: a database that is damaged, full or far away keeps nobody out.

A change of accounts is made under a lock, upon what the file holds at that moment, and is on disk before it counts.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from vagus_controller.accounts.book import Book
from vagus_controller.accounts.sessions import Notes
from vagus_controller.kept_files import own, read
from vagus_runtime.durable import directory_of, write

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
        """Whether the file is another one than `read` or `change` saw last."""
        return self._look() != self._stamp

    def _look(self) -> tuple[int, ...] | None:
        try:
            found = os.stat(self.path)
        except OSError:
            return None
        return found.st_ino, found.st_mtime_ns, found.st_size

    def read(self) -> Book:
        """What was read last, at first an empty book, when there is no file. Raises ConfigError."""
        self._stamp = self._look()
        if self.exists():
            self._last = read(self.path, Book, VERSION)
        return self._last

    def remember(self, book: Book) -> Book:
        """Where there is no file."""
        self._last = book
        return book

    def change(self, change: Callable[[Book], Book]) -> tuple[Book, Book]:
        """What was, and what is now. Raises ConfigError, OSError, and whatever `change` raises."""
        with _locked(self.path):
            old = self.read()
            new = change(old)
            write(self.path, msgspec.json.format(msgspec.json.encode(new), indent=1) + b"\n")
            self._stamp, self._last = self._look(), new
        return old, new


def read_notes(path: Path) -> Notes:
    """Raises ConfigError."""
    return read(path, Notes, VERSION) if path.exists() else Notes()


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Across processes. Of the directory: the file itself is replaced by each change."""
    with directory_of(path) as directory:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
