"""Defines `Accounts`, the immutable collection of users and API tokens.

The functions that change accounts return a new `Accounts`. If a change is not allowed, they raise `Refused` with a
message that explains what to do instead.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.models.records import Refused
from vagus_controller.storage.stamps import Stamps

Role = Literal["viewer", "operator"]
Origin = Literal["password", "oidc", "file"]
"""How somebody came in: by a user's password, by OpenID Connect, by `http.token_file`."""

FIRST_USER: Final = "operator"
# The token in `http.token_file` belongs to no user. When a caller uses that token to create an API token, the new token
# gets this placeholder as its owner. No user can have this name, because usernames start with a letter.
FILE_OWNER: Final = "-"
MIN_PASSWORD_LENGTH: Final = 10
MAX_PASSWORD_LENGTH: Final = 200
MAX_USERS: Final = 200
MAX_TOKENS: Final = 500
TOKEN_PREFIX: Final = "vagus_"
PASSWORDS_OFF: Final = "passwords are turned off (http.oidc.passwords): users sign in with OpenID Connect"
# Seconds after its last use for which a token counts as in use. This covers a weekly job.
_IN_USE_S: Final = 8 * 86_400
# Seconds before a token's end at which the owner is warned. This covers a weekend.
_NOTICE_S: Final = 3 * 86_400
_USERNAME_PATTERN: Final = re.compile(r"[a-z][a-z0-9._-]{0,31}")
_TOKEN_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9 ._@-]{0,63}")


class User(Struct, frozen=True, kw_only=True):
    name: str
    role: Role
    # The argon2 hash of the password.
    password: str
    # A random value that is replaced whenever the password changes. Sessions that were started with an older value are
    # invalid.
    serial: str
    made_at: float


class Token(Struct, frozen=True, kw_only=True):
    """An API token. A request with the token gets `role` or the owner's current role, whichever has fewer rights."""

    id: str
    name: str
    role: Role
    owner: str
    origin: Origin
    # If an OpenID user created the token, this is the hash of the `[http.oidc]` settings at that time. The token
    # becomes invalid when these settings change.
    policy: str = ""
    digest: str
    made_at: float
    expires_at: float | None = None
    # The next three apply to an OpenID user's token, and come from that user's latest sign-in (`oidc_tokens.py`).
    # `subject` is the provider's ID for the user.
    subject: str = ""
    owner_role: Role | None = None
    lapses_at: float | None = None

    @property
    def ends_at(self) -> float | None:
        """When the token stops working, unless a sign-in renews it."""
        return min((at for at in (self.expires_at, self.lapses_at) if at is not None), default=None)


class Accounts(Struct, frozen=True, kw_only=True):
    v: int = 1
    users: tuple[User, ...] = ()
    tokens: tuple[Token, ...] = ()
    # When each account last changed.
    stamps: Stamps | None = None
    # Whether release 0.10 has corrected the inferred stamps from the ledger, which it must do only once.
    has_ledger_times: bool = False

    def find_user(self, name: str) -> User | None:
        return next((user for user in self.users if user.name == name), None)

    def require_user(self, name: str) -> User:
        """Return the user called `name`. Raises `KeyError` if there is none."""
        user = self.find_user(name)
        if user is None:
            raise KeyError(name)
        return user


def digest(secret: str) -> str:
    """Return the hash that is stored in place of a secret. Secrets have 256 random bits, so a fast hash is enough."""
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()


def lower_role(first: Role, second: Role) -> Role:
    return "operator" if first == second == "operator" else "viewer"


def username_error(name: str) -> str:
    """Return why `name` is not a valid username, or "" if it is valid."""
    return (
        ""
        if _USERNAME_PATTERN.fullmatch(name)
        else "a username must be 1 to 32 characters from a-z 0-9 . _ -, starting with a letter"
    )


def password_error(password: str, user: str) -> str:
    """Return why a new password is not acceptable, or "" if it is."""
    password = password.strip()  # Check the length without surrounding whitespace, which `hash_password` removes too.
    if not MIN_PASSWORD_LENGTH <= len(password) <= MAX_PASSWORD_LENGTH:
        return f"a password must have {MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters"
    if password.casefold() == user.casefold() or len(set(password)) < 4:
        return "this password is too easy to guess"
    return ""


def add_user(accounts: Accounts, user: User) -> Accounts:
    if problem := username_error(user.name):
        raise Refused(problem)
    if accounts.find_user(user.name) is not None:
        raise Refused(f"user {user.name} already exists")
    if len(accounts.users) >= MAX_USERS:
        raise Refused(f"limit of {MAX_USERS} users reached: remove some, or use an OpenID provider")
    return replace(accounts, users=tuple(sorted((*accounts.users, user), key=lambda entry: entry.name)))


def change_user(
    accounts: Accounts, name: str, *, role: Role | None = None, password: str = "", serial: str = ""
) -> Accounts:
    """Return `accounts` with a user's role or password changed. Raises `KeyError` or `Refused`.

    `password` is the hash of the new password. Pass a new random `serial` with it to end the user's existing sessions.
    """
    user = accounts.require_user(name)
    if role == "viewer":
        _require_other_operator(accounts, user)
    if role is not None:
        user = replace(user, role=role)
    if password:
        user = replace(user, password=password, serial=serial)
    return replace(accounts, users=tuple(user if existing.name == name else existing for existing in accounts.users))


def remove_user(accounts: Accounts, name: str) -> Accounts:
    """Return `accounts` without the user and the user's tokens. Raises `KeyError` or `Refused`."""
    _require_other_operator(accounts, accounts.require_user(name))
    return replace(
        accounts,
        users=tuple(entry for entry in accounts.users if entry.name != name),
        tokens=tuple(entry for entry in accounts.tokens if (entry.origin, entry.owner) != ("password", name)),
    )


def _require_other_operator(accounts: Accounts, user: User) -> None:
    if all(other.role == "viewer" for other in accounts.users if other.name != user.name) and user.role == "operator":
        raise Refused(f"the user {user.name} is the last operator: add another one first")


def add_token(accounts: Accounts, token: Token, now: float) -> Accounts:
    """Return `accounts` with `token` added. An expired token is removed only if its name or its place is needed."""
    if not _TOKEN_NAME_PATTERN.fullmatch(token.name):
        raise Refused(
            "a token name must be 1 to 64 letters, digits, spaces or . _ @ -, starting with a letter or digit"
        )
    namesakes = [each for each in accounts.tokens if (each.name, each.owner) == (token.name, token.owner)]
    if not all(is_expired(each, now) for each in namesakes):
        raise Refused(f"you already have a token named {token.name}: revoke it, or choose another name")
    tokens = [each for each in accounts.tokens if each not in namesakes]
    if len(tokens) >= MAX_TOKENS:
        if not (expired := [each for each in tokens if is_expired(each, now)]):
            raise Refused(f"limit of {MAX_TOKENS} tokens reached: revoke some")
        tokens.remove(expired[0])
    return replace(accounts, tokens=(*tokens, token))


def revoke_token(accounts: Accounts, token_id: str) -> Accounts:
    """Return `accounts` without the token. Raises `KeyError` if it does not exist."""
    remaining = tuple(token for token in accounts.tokens if token.id != token_id)
    if remaining == accounts.tokens:
        raise KeyError(token_id)
    return replace(accounts, tokens=remaining)


def is_expired(token: Token, now: float) -> bool:
    return token.expires_at is not None and now >= token.expires_at


def needs_warning(token: Token, used_at: float | None, now: float, session_s: float, policy: str) -> bool:
    """Return whether a program uses the token, and the token is about to stop working or has stopped.

    `policy` is the hash of the current `[http.oidc]` settings.
    """
    if used_at is None or now - used_at > _IN_USE_S:
        return False
    if token.origin == "oidc" and token.policy != policy:
        return True
    if token.lapses_at is not None and token.lapses_at - now < min(_NOTICE_S, session_s / 2):
        return True
    # A token that was created for a few days is meant to end.
    expires_at = token.expires_at
    return expires_at is not None and expires_at - token.made_at > _IN_USE_S and expires_at - now < _NOTICE_S


def shift_times(accounts: Accounts, offset_s: float, since: float) -> Accounts:
    """Correct the timestamps of users and tokens after the clock jumped by `offset_s` seconds.

    Only the users and tokens that were created at or after `since` are changed.
    """
    tokens = [
        replace(
            entry,
            made_at=entry.made_at + offset_s,
            expires_at=None if entry.expires_at is None else entry.expires_at + offset_s,
        )
        if entry.made_at >= since
        else entry
        for entry in accounts.tokens
    ]
    users = [
        replace(entry, made_at=entry.made_at + offset_s) if entry.made_at >= since else entry
        for entry in accounts.users
    ]
    return replace(accounts, users=tuple(users), tokens=tuple(tokens))


def describe_changes(old: Accounts, new: Accounts) -> list[tuple[str, str]]:
    """Describe how the users differ between `old` and `new`, as (username, description) pairs."""
    descriptions = []
    before = {user.name: user for user in old.users}
    for user in new.users:
        previous = before.pop(user.name, None)
        if previous is None:
            descriptions.append((user.name, f"created as {user.role}"))
            continue
        if previous.role != user.role:
            descriptions.append((user.name, f"role changed to {user.role} (was {previous.role})"))
        if previous.serial != user.serial:
            descriptions.append((user.name, "password changed; sessions ended"))
    descriptions += [(name, "removed, including sessions and tokens") for name in before]
    return descriptions
