"""Polling helpers for tests that wait on another thread or process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from typing import Final, TypeVar
from urllib.error import HTTPError

T = TypeVar("T")
Description = str | Callable[[], object]

# Default timeout in seconds, generous enough for a busy machine. It only keeps a failing test from hanging, and is not
# a performance requirement.
DEFAULT_TIMEOUT_S: Final = 120.0


class PollTimeout(AssertionError):
    """The condition did not become true in time."""


def _pauses(description: Description, timeout_s: float, every_s: float) -> Iterator[float]:
    """Yield growing pauses between polls, because polling takes CPU from the process being waited for.

    Raises `PollTimeout` after `timeout_s`.
    """
    started_at = time.monotonic()
    while (waited := time.monotonic() - started_at) <= timeout_s:
        yield max(every_s, min(waited / 10, 0.25))
    awaited = description() if callable(description) else description
    raise PollTimeout(f"timed out after {timeout_s:.0f} s waiting for: {awaited}")


def until(
    ready: Callable[[], T],
    description: Description = "the condition",
    timeout_s: float = DEFAULT_TIMEOUT_S,
    *,
    every_s: float = 0.01,
    ignoring: tuple[type[Exception], ...] = (),
) -> T:
    """Poll `ready` until it returns a true value, and return that. Exceptions in `ignoring` count as "not yet"."""
    pauses = _pauses(description, timeout_s, every_s)
    while True:
        try:
            if result := ready():
                return result
        except ignoring as error:
            if isinstance(error, HTTPError):
                error.close()
        time.sleep(next(pauses))


async def eventually(
    ready: Callable[[], T], description: Description = "the condition", timeout_s: float = DEFAULT_TIMEOUT_S
) -> T:
    """Poll `ready` like `until`, but without blocking the event loop."""
    pauses = _pauses(description, timeout_s, 0.01)
    while not (result := ready()):  # noqa: ASYNC110 (the condition is anything)
        await asyncio.sleep(next(pauses))
    return result
