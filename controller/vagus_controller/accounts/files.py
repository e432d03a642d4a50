"""Reads and writes `accounts.json` and `sessions.json`.

Both the daemon and `vagus-controller users` change `accounts.json`. Only the daemon writes `sessions.json`. This data
is not in the database, so users can still sign in when the database is corrupt, full or unreachable.

To change an account, a process takes a lock, reads the current file, and writes the changed file. The change takes
effect only after it is on disk.

`first-password` holds the password that the controller generated for the first user, until that password is changed.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from vagus_controller.accounts.model import FIRST_USER, Accounts
from vagus_controller.accounts.sessions import SessionState
from vagus_runtime.durable import open_directory, write
from vagus_runtime.versioned_file import compatible_path, read

ACCOUNTS_FILE: Final = "accounts.json"
SESSIONS_FILE: Final = "sessions.json"
FIRST_PASSWORD_FILE: Final = "first-password"
VERSION: Final = 1


class AccountsFile:
    def __init__(self, directory: Path) -> None:
        self.path = compatible_path(directory / ACCOUNTS_FILE, VERSION)
        self.newer_path = directory / ACCOUNTS_FILE if self.path.name != ACCOUNTS_FILE else None
        self.first_password_path = directory / FIRST_PASSWORD_FILE
        self._stamp: tuple[int, ...] | None = None
        self._accounts = Accounts()

    def exists(self) -> bool:
        return os.path.lexists(self.path)

    def has_changed(self) -> bool:
        """Return whether the file has changed since the last call to `read` or `change`."""
        return self._read_stamp() != self._stamp

    def _read_stamp(self) -> tuple[int, ...] | None:
        try:
            stat = os.stat(self.path)
        except OSError:
            return None
        return stat.st_ino, stat.st_mtime_ns, stat.st_size

    def read(self) -> Accounts:
        """Read the accounts file. Raises `ConfigError`.

        If the file is missing, return the last known accounts, which are initially empty.
        """
        self._stamp = self._read_stamp()
        if self.exists():
            self._accounts = read(self.path, Accounts, VERSION)
        return self._accounts

    def remember(self, accounts: Accounts) -> Accounts:
        """Keep `accounts` in memory. `read` returns these accounts while the file does not exist."""
        self._accounts = accounts
        return accounts

    def change(self, change: Callable[[Accounts], Accounts]) -> tuple[Accounts, Accounts]:
        """Apply `change` to the file under a lock, and return the old and the new accounts.

        Raises `ConfigError`, `OSError`, and any exception from `change`.
        """
        with _locked(self.path):
            old = self.read()
            new = change(old)
            write(self.path, msgspec.json.format(msgspec.json.encode(new), indent=1) + b"\n")
            self._stamp, self._accounts = self._read_stamp(), new
            if _invalidates_first_password(old, new):
                # The change is already on disk, and a file that stays behind holds only an invalid password.
                with contextlib.suppress(OSError):
                    self.first_password_path.unlink()
        return old, new


def _invalidates_first_password(old: Accounts, new: Accounts) -> bool:
    before, after = old.find_user(FIRST_USER), new.find_user(FIRST_USER)
    return before is not None and (after is None or after.serial != before.serial)


def read_sessions(path: Path) -> SessionState:
    """Read the sessions file, or return empty `SessionState` if it is missing. Raises `ConfigError`."""
    return read(path, SessionState, VERSION) if path.exists() else SessionState()


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold a lock for `path` that works across processes.

    The lock is on the directory and not on the file, because each change replaces the file.
    """
    with open_directory(path) as directory:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
