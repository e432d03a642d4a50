"""Runs blocking calls in threads, outside the event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")


async def run(name: str, call: Callable[[], T]) -> T:
    """Run `call` in a new daemon thread and return its result.

    If the caller is cancelled or the process exits, nothing waits for the thread. `asyncio.to_thread` is unsuitable for
    two reasons. Its threads never end, and the process cannot exit while one of them is blocked.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def settle(result: T | None, error: BaseException | None) -> None:
        if future.done():
            return
        if error is not None:
            future.set_exception(error)
        else:
            future.set_result(result)  # type: ignore[arg-type]

    def work() -> None:
        result, error = None, None
        try:
            result = call()
        except Exception as raised:
            error = raised
        # The event loop may have closed in the meantime, in which case the result is not needed.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(settle, result, error)

    threading.Thread(target=work, name=name, daemon=True).start()
    return await future
