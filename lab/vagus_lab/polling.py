"""Polling helpers for tests that wait on another thread or process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, TypeVar

T = TypeVar("T")
What = str | Callable[[], object]

# Default timeout in seconds, generous enough for a busy machine. It only ends waits that would never succeed, and is
# not a performance requirement.
PATIENCE_S: Final = 120.0


def _pauses(what: What, timeout_s: float, every_s: float) -> Iterator[float]:
    """Yield growing pauses between polls, because polling takes CPU from the process being waited for.

    Raises AssertionError after `timeout_s`.
    """
    began = time.monotonic()
    while (waited := time.monotonic() - began) <= timeout_s:
        yield max(every_s, min(waited / 10, 0.25))
    raise AssertionError(f"not in {timeout_s:.0f} s: {what() if callable(what) else what}")


def until(
    ready: Callable[[], T],
    what: What = "the condition",
    timeout_s: float = PATIENCE_S,
    *,
    every_s: float = 0.01,
    despite: tuple[type[Exception], ...] = (),
) -> T:
    """Poll `ready` until it returns a true value, and return that. Exceptions in `despite` count as "not yet"."""
    pauses = _pauses(what, timeout_s, every_s)
    while True:
        with suppress(*despite):
            if answer := ready():
                return answer
        time.sleep(next(pauses))


async def eventually(ready: Callable[[], T], what: What = "the condition", timeout_s: float = PATIENCE_S) -> T:
    """Poll `ready` like `until`, but without blocking the event loop."""
    pauses = _pauses(what, timeout_s, 0.01)
    while not (answer := ready()):  # noqa: ASYNC110 (the condition is anything)
        await asyncio.sleep(next(pauses))
    return answer
