"""Defines `Book`, the immutable collection of users and API tokens.

Each change is a function that returns a new `Book`, or raises `Refused` with advice on what to do instead.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.models.records import Refused

Role = Literal["viewer", "operator"]
Origin = Literal["password", "oidc", "file"]
"""How somebody came in: by a user's password, by OpenID Connect, by `http.token_file`."""

FIRST_USER: Final = "operator"
# Owner of tokens that were created with `http.token_file`. It cannot clash with a username, which starts with a letter.
FILE_OWNER: Final = "-"
MIN_PASSWORD: Final = 10
MAX_PASSWORD: Final = 200
MAX_USERS: Final = 200
MAX_TOKENS: Final = 500
TOKEN_PREFIX: Final = "vagus_"
_NAME: Final = re.compile(r"[a-z][a-z0-9._-]{0,31}")
_TOKEN_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9 ._@-]{0,63}")


class User(Struct, frozen=True, kw_only=True):
    name: str
    role: Role
    # The argon2 hash of the password.
    password: str
    # A random value that changes with the password, which invalidates all earlier sessions.
    serial: str
    made_at: float


class Token(Struct, frozen=True, kw_only=True):
    """An API token. Its effective role is the lower of `role` and its owner's current role."""

    id: str
    name: str
    role: Role
    owner: str
    origin: Origin
    # Hash of the `[http.oidc]` settings under which an OpenID user created the token. The token is valid only while
    # they stay the same.
    policy: str = ""
    digest: str
    made_at: float
    expires_at: float | None = None


class Book(Struct, frozen=True, kw_only=True):
    v: int = 1
    users: tuple[User, ...] = ()
    tokens: tuple[Token, ...] = ()

    def user(self, name: str) -> User | None:
        return next((user for user in self.users if user.name == name), None)

    def known(self, name: str) -> User:
        """Return the user called `name`. Raises `KeyError` if there is none."""
        user = self.user(name)
        if user is None:
            raise KeyError(name)
        return user


def digest(secret: str) -> str:
    """Return the hash under which a random secret is stored. The secret has 256 bits, so a fast hash is enough."""
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()


def least(one: Role, other: Role) -> Role:
    return "operator" if one == other == "operator" else "viewer"


def name_trouble(name: str) -> str:
    """Return why `name` is not a valid username, or "" if it is valid."""
    return (
        ""
        if _NAME.fullmatch(name)
        else "a username must be 1 to 32 characters from a-z 0-9 . _ -, starting with a letter"
    )


def password_trouble(password: str, user: str) -> str:
    """Return why a new password is not acceptable, or "" if it is."""
    password = password.strip()  # Hashing strips whitespace too.
    if not MIN_PASSWORD <= len(password) <= MAX_PASSWORD:
        return f"a password must have {MIN_PASSWORD} to {MAX_PASSWORD} characters"
    if password.casefold() == user.casefold() or len(set(password)) < 4:
        return "this password is too easy to guess"
    return ""


def add_user(book: Book, user: User) -> Book:
    if trouble := name_trouble(user.name):
        raise Refused(trouble)
    if book.user(user.name) is not None:
        raise Refused(f"user {user.name} already exists")
    if len(book.users) >= MAX_USERS:
        raise Refused(f"limit of {MAX_USERS} users reached: remove some, or use an OpenID provider")
    return replace(book, users=tuple(sorted((*book.users, user), key=lambda each: each.name)))


def change_user(book: Book, name: str, *, role: Role | None = None, password: str = "", serial: str = "") -> Book:
    """Return `book` with a user's role or password changed. Raises `KeyError` or `Refused`.

    `password` is the new hash, and must come with a new `serial`.
    """
    user = book.known(name)
    if role == "viewer":
        _keep_an_operator(book, user)
    if role is not None:
        user = replace(user, role=role)
    if password:
        user = replace(user, password=password, serial=serial)
    return replace(book, users=tuple(user if each.name == name else each for each in book.users))


def remove_user(book: Book, name: str) -> Book:
    """Return `book` without the user and the user's tokens. Raises `KeyError` or `Refused`."""
    _keep_an_operator(book, book.known(name))
    return replace(
        book,
        users=tuple(each for each in book.users if each.name != name),
        tokens=tuple(each for each in book.tokens if (each.origin, each.owner) != ("password", name)),
    )


def _keep_an_operator(book: Book, user: User) -> None:
    if all(each.role == "viewer" for each in book.users if each.name != user.name) and user.role == "operator":
        raise Refused(f"{user.name} is the last operator: add another one first")


def add_token(book: Book, token: Token, now: float) -> Book:
    """Return `book` with `token` added and all expired tokens removed."""
    if not _TOKEN_NAME.fullmatch(token.name):
        raise Refused(
            "a token name must be 1 to 64 letters, digits, spaces or . _ @ -, starting with a letter or digit"
        )
    tokens = [each for each in book.tokens if not is_over(each, now)]
    if any((each.name, each.owner) == (token.name, token.owner) for each in tokens):
        raise Refused(f"you already have a token named {token.name}: revoke it, or choose another name")
    if len(tokens) >= MAX_TOKENS:
        raise Refused(f"limit of {MAX_TOKENS} tokens reached: revoke some")
    return replace(book, tokens=(*tokens, token))


def revoke_token(book: Book, token_id: str) -> Book:
    """Return `book` without the token. Raises `KeyError` if it does not exist."""
    left = tuple(each for each in book.tokens if each.id != token_id)
    if left == book.tokens:
        raise KeyError(token_id)
    return replace(book, tokens=left)


def is_over(token: Token, now: float) -> bool:
    return token.expires_at is not None and now >= token.expires_at


def move(book: Book, by_s: float, since: float) -> Book:
    """Shift the timestamps of users and tokens created at or after `since` by `by_s`, after a clock correction."""
    tokens = [
        replace(
            each,
            made_at=each.made_at + by_s,
            expires_at=None if each.expires_at is None else each.expires_at + by_s,
        )
        if each.made_at >= since
        else each
        for each in book.tokens
    ]
    users = [replace(each, made_at=each.made_at + by_s) if each.made_at >= since else each for each in book.users]
    return replace(book, users=tuple(users), tokens=tuple(tokens))


def changes(old: Book, new: Book) -> list[tuple[str, str]]:
    """Describe how the users differ between two books, as (username, description) pairs."""
    found = []
    before = {user.name: user for user in old.users}
    for user in new.users:
        was = before.pop(user.name, None)
        if was is None:
            found.append((user.name, f"created as {user.role}"))
            continue
        if was.role != user.role:
            found.append((user.name, f"role changed to {user.role} (was {was.role})"))
        if was.serial != user.serial:
            found.append((user.name, "password changed; sessions ended"))
    found += [(name, "removed, including sessions and tokens") for name in before]
    return found
