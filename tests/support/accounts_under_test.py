"""Sets up accounts for an application under test: an operator, a viewer, and the operator's bearer token."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import msgspec

from vagus_controller.accounts import model as books
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.accounts.model import Accounts, User
from vagus_controller.accounts.passwords import hash_password
from vagus_controller.config import HttpConfig

PASSWORD = "a-password-for-the-tests"
VIEWER, VIEWER_PASSWORD = "vera", "a-password-for-who-looks-on"


def no_audit(*_args: Any, **_kwargs: Any) -> None:
    pass


# Password hashing is deliberately slow, so hash each test password only once.
_hashed = cache(hash_password)


def _with_users(accounts: Accounts) -> Accounts:
    for name, role, password in (("operator", "operator", PASSWORD), (VIEWER, "viewer", VIEWER_PASSWORD)):
        fields = {"name": name, "role": role, "password": _hashed(password), "serial": name, "made_at": 1e9}
        accounts = books.add_user(accounts, msgspec.convert(fields, User))
    return accounts


def make_access(
    directory: Path,
    token: str,
    audit: Callable[..., object] = no_audit,
    clock: Callable[[], float] = time.time,
    **http: Any,
) -> tuple[AccessManager, HttpConfig]:
    """Return a started `AccessManager` and its HTTP settings. The users are `operator` and `vera` (a viewer).

    If `directory` already has an accounts file, that file is used unchanged.
    """
    settings = HttpConfig(token_file=str(directory / "token"), **http)
    file = AccountsFile(settings.accounts)
    if not file.exists():
        file.change(_with_users)
    access = AccessManager(settings, token, audit, clock)
    access.start()
    return access, settings
