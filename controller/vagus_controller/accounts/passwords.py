"""Hashes and verifies passwords with argon2, outside the event loop.

One thread serves browsers that have signed in before. All other clients queue for a second thread.
"""

from __future__ import annotations

import asyncio
import unicodedata
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import argon2

from vagus_runtime.text import plain, trimmed

# OWASP's argon2 parameters for a server with other work: 19 MiB and one core. A hash takes about 30 ms on a PC and 150
# ms on a Pi 4.
_HASHER: Final = argon2.PasswordHasher(time_cost=2, memory_cost=19_456, parallelism=1)
# Dummy hash for unknown users, so that checking their password takes as long as for a real user.
_NOBODY: Final = (
    f"$argon2id$v=19$m={_HASHER.memory_cost},t={_HASHER.time_cost},p={_HASHER.parallelism}${'A' * 22}${'A' * 43}"
)
_MAX_WAITING: Final = 16


class Busy(Exception):
    """Too many password checks are already waiting."""


def hash_password(password: str) -> str:
    """Hash a password after trimming whitespace and replacing typographic quotes, which phones and pasting add."""
    return _HASHER.hash(_normal(plain(trimmed(password))))


def is_password(password: str, stored: str) -> bool:
    # Also try the password exactly as typed, because release 0.1 hashed it without cleaning it up.
    return any(_fits(each, stored) for each in dict.fromkeys((plain(trimmed(password)), password)))


def _fits(password: str, stored: str) -> bool:
    try:
        return _HASHER.verify(stored, _normal(password))
    except (argon2.exceptions.VerificationError, argon2.exceptions.InvalidHashError):
        return False


def needs_rehash(stored: str) -> bool:
    return _HASHER.check_needs_rehash(stored)


def _normal(password: str) -> bytes:
    """Encode a password in Unicode NFC, because keyboards may send "é" as one code point or as two."""
    return unicodedata.normalize("NFC", password).encode("utf-8", "surrogatepass")


class Passwords:
    def __init__(self) -> None:
        self._known = ThreadPoolExecutor(1, thread_name_prefix="vagus-password")
        self._others = ThreadPoolExecutor(1, thread_name_prefix="vagus-password")
        self._waiting = 0

    async def check(self, password: str, stored: str | None, *, known: bool = False) -> bool:
        """Return whether `password` matches the hash `stored`. Raises `Busy` if too many checks are waiting.

        `stored` is None for an unknown user: the check then takes just as long, and returns False.
        """
        if known:
            return await self._run(self._known, password, stored)
        if self._waiting >= _MAX_WAITING:
            raise Busy
        self._waiting += 1
        try:
            return await self._run(self._others, password, stored)
        finally:
            self._waiting -= 1

    async def _run(self, where: ThreadPoolExecutor, password: str, stored: str | None) -> bool:
        loop = asyncio.get_running_loop()
        right = await loop.run_in_executor(where, is_password, password, stored or _NOBODY)
        return right and stored is not None

    async def hash(self, password: str) -> str:
        return await asyncio.get_running_loop().run_in_executor(self._known, hash_password, password)
