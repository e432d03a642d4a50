"""Hashes and verifies passwords with argon2, outside the event loop.

Two threads check passwords. One thread is reserved for browsers that have signed in before, so that a flood of password
guesses cannot delay these browsers. All other clients wait for the second thread.
"""

from __future__ import annotations

import asyncio
import unicodedata
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import argon2

from vagus_runtime.text import normalize_typography, trimmed

# The argon2 parameters that OWASP recommends. A hash uses 19 MiB of memory and one core, so the controller can keep
# doing its other work. One hash takes about 30 ms on a PC and 150 ms on a Pi 4.
_HASHER: Final = argon2.PasswordHasher(time_cost=2, memory_cost=19_456, parallelism=1)
# Dummy hash for unknown users, so that checking their password takes as long as for a real user.
_DUMMY_HASH: Final = (
    f"$argon2id$v=19$m={_HASHER.memory_cost},t={_HASHER.time_cost},p={_HASHER.parallelism}${'A' * 22}${'A' * 43}"
)
_MAX_WAITING: Final = 16


class HasherBusy(Exception):
    """Too many password checks are already waiting."""


def hash_password(password: str) -> str:
    """Hash a password, after trimming whitespace and replacing typographic quotes.

    Phone keyboards and copy and paste often add such characters.
    """
    return _HASHER.hash(_normalize(normalize_typography(trimmed(password))))


def verify_password(password: str, password_hash: str) -> bool:
    # Also try the password exactly as typed, because release 0.1 hashed passwords without trimming them or replacing
    # typographic quotes.
    return any(
        _matches_hash(candidate, password_hash)
        for candidate in dict.fromkeys((normalize_typography(trimmed(password)), password))
    )


def _matches_hash(password: str, password_hash: str) -> bool:
    try:
        return _HASHER.verify(password_hash, _normalize(password))
    except (argon2.exceptions.VerificationError, argon2.exceptions.InvalidHashError):
        return False


def needs_rehash(password_hash: str) -> bool:
    return _HASHER.check_needs_rehash(password_hash)


def _normalize(password: str) -> bytes:
    """Encode a password in Unicode NFC, because keyboards may send "é" as one code point or as two."""
    return unicodedata.normalize("NFC", password).encode("utf-8", "surrogatepass")


class PasswordPool:
    def __init__(self) -> None:
        self._trusted_executor = ThreadPoolExecutor(1, thread_name_prefix="vagus-password")
        self._shared_executor = ThreadPoolExecutor(1, thread_name_prefix="vagus-password")
        self._waiting = 0

    async def check(self, password: str, password_hash: str | None, *, trusted: bool = False) -> bool:
        """Return whether `password` matches `password_hash`. Raises `HasherBusy` if too many checks are waiting.

        `password_hash` is None for an unknown user: the check then takes just as long, and returns False.
        """
        if trusted:
            return await self._verify(self._trusted_executor, password, password_hash)
        if self._waiting >= _MAX_WAITING:
            raise HasherBusy
        self._waiting += 1
        try:
            return await self._verify(self._shared_executor, password, password_hash)
        finally:
            self._waiting -= 1

    async def _verify(self, executor: ThreadPoolExecutor, password: str, password_hash: str | None) -> bool:
        loop = asyncio.get_running_loop()
        matches = await loop.run_in_executor(executor, verify_password, password, password_hash or _DUMMY_HASH)
        return matches and password_hash is not None

    async def hash(self, password: str) -> str:
        return await asyncio.get_running_loop().run_in_executor(self._trusted_executor, hash_password, password)
