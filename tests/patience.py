"""Waiting for what another thread or process does."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, TypeVar

T = TypeVar("T")
What = str | Callable[[], object]

# How long anything may take on a machine that is busy with something else: a bound for what never comes, no yardstick
# of speed. What comes is never waited for so long.
PATIENCE_S: Final = 120.0


def _pauses(what: What, timeout_s: float, every_s: float) -> Iterator[float]:
    """They grow, since to ask takes the CPU that is needed to get there."""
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
    """Asks until the answer is true, and returns it. `despite`: errors that mean "not yet"."""
    pauses = _pauses(what, timeout_s, every_s)
    while True:
        with suppress(*despite):
            if answer := ready():
                return answer
        time.sleep(next(pauses))


async def eventually(ready: Callable[[], T], what: What = "the condition", timeout_s: float = PATIENCE_S) -> T:
    """`until` in an event loop."""
    pauses = _pauses(what, timeout_s, 0.01)
    while not (answer := ready()):  # noqa: ASYNC110 (the condition is anything)
        await asyncio.sleep(next(pauses))
    return answer
