"""Reads and writes `accounts.json` and `sessions.json`.

Both the daemon and `vagus-controller users` change `accounts.json`. Only the daemon writes `sessions.json`. This data
is not in the database, so users can still sign in when the database is corrupt, full or unreachable.

To change an account, a process takes a lock, reads the current file, and writes the changed file. A new user or
token takes effect only after it is on disk.

`first-password` holds the password that the controller generated for the first user, until that password is changed.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.accounts import entries
from vagus_controller.accounts.model import FIRST_USER, Accounts, Token, User
from vagus_controller.accounts.sessions import SessionState
from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile

ACCOUNTS_FILE: Final = "accounts.json"
SESSIONS_FILE: Final = "sessions.json"
FIRST_PASSWORD_FILE: Final = "first-password"
VERSION: Final = 1
MIN_TOKEN_LENGTH: Final = 16
# Too short for a token, and without the end of its line.
_TOKEN_START: Final = re.compile(rb"[!-~]{1,%d}" % (MIN_TOKEN_LENGTH - 1))


def accounts_file(folder: Path) -> StateFile:
    return StateFile(folder, ACCOUNTS_FILE, formats.document_validator(Accounts, VERSION, "users"))


def sessions_file(folder: Path) -> StateFile:
    validate = formats.document_validator(SessionState, VERSION, "sessions")
    return StateFile(folder, SESSIONS_FILE, validate, is_disposable=True)


def first_password_file(folder: Path) -> StateFile:
    return StateFile(folder, FIRST_PASSWORD_FILE, formats.validate_line, is_editable=True, is_disposable=True)


def token_file(file: str) -> StateFile:
    path = Path(file).absolute()
    return StateFile(
        path.parent, path.name, _validate_token, is_editable=True, is_disposable=True, fragment=_TOKEN_START
    )


def _validate_token(data: bytes) -> None:
    # An empty file asks for a new token.
    if data:
        formats.validate_line(data)


def intact_accounts(remains: bytes) -> Accounts:
    """Return the users and tokens that can still be read in a damaged accounts file."""
    users, tokens = formats.intact_entries(remains, User), formats.intact_entries(remains, Token)
    return Accounts(users=tuple(users), tokens=tuple(tokens))


def encode(accounts: Accounts) -> bytes:
    return msgspec.json.format(msgspec.json.encode(accounts), indent=1) + b"\n"


class AccountsFile:
    def __init__(self, directory: Path, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._file = formats.compatible_file(accounts_file(directory), VERSION)
        self.path = self._file.path
        self.newer_path = directory / ACCOUNTS_FILE if self.path.name != ACCOUNTS_FILE else None
        self.first_password_path = directory / FIRST_PASSWORD_FILE
        self._stamp: tuple[int, ...] | None = None
        self._accounts = Accounts()
        # Changes that apply although the disk has refused them, by topic. The next successful write includes them.
        self.unsaved: dict[str, Callable[[Accounts], Accounts]] = {}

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
        if (stored := formats.read_document(self._file, Accounts, VERSION)) is not None:
            # An editor or release 0.9 may have written the file.
            written_ms = self._stamp[1] // 1_000_000 if self._stamp else 0
            is_first = os.path.exists(self.first_password_path)
            known = stored.stamps or entries.infer(stored, written_ms, has_first_password=is_first)
            self._accounts = entries.with_stamps(replace(stored, stamps=known), written_ms)
        return self.with_unsaved(self._accounts)

    def with_unsaved(self, accounts: Accounts) -> Accounts:
        for change in [*self.unsaved.values()]:
            accounts = change(accounts)
        return accounts

    def change(self, change: Callable[[Accounts], Accounts]) -> tuple[Accounts, Accounts]:
        """Apply `change` to the file under a lock, and return the old and the new accounts.

        Raises `ConfigError`, `OSError`, and any exception from `change`.
        """
        with self._file.locked():
            # If the change fails, the caller must still learn of another process's earlier change.
            stamp, included = self._stamp, dict(self.unsaved)
            old = self.read()
            self._stamp = stamp
            stored, new = self._accounts, change(old)
            new = entries.with_stamps(new, int(self._clock() * 1000))
            self._file.write_locked(encode(new), is_urgent=not entries.has_additions(old, new))
            self._stamp, self._accounts = self._read_stamp(), new
            for topic, _ in included.items() & self.unsaved.copy().items():
                del self.unsaved[topic]
            if _invalidates_first_password(stored, new):
                # The change is already on disk, and a file that stays behind holds only an invalid password.
                with contextlib.suppress(OSError):
                    first_password_file(self._file.folder).delete()
        return old, new


def _invalidates_first_password(old: Accounts, new: Accounts) -> bool:
    before, after = old.find_user(FIRST_USER), new.find_user(FIRST_USER)
    return before is not None and (after is None or after.serial != before.serial)


def read_sessions(file: StateFile) -> SessionState:
    """Read the sessions file, or return empty `SessionState` if it is missing. Raises `ConfigError`."""
    return formats.read_document(file, SessionState, VERSION) or SessionState()
