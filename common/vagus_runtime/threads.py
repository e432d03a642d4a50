"""Runs blocking calls in threads, outside the event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from queue import SimpleQueue
from typing import Final, TypeVar

T = TypeVar("T")
# A job makes a blocking call, and returns a function that delivers the result.
_Job = Callable[[], Callable[[], None]]

# The most threads that wait for work. This covers the jobs that share one wake-up of the agent.
_MAX_IDLE: Final = 8


class _ThreadPool:
    """Gives each job an idle thread, or a new one. A job never waits for another, because that one may hang forever."""

    def __init__(self, max_idle: int) -> None:
        self._max_idle = max_idle
        self._lock = threading.Lock()
        self._idle: list[SimpleQueue[_Job | None]] = []

    def submit(self, name: str, job: _Job) -> None:
        with self._lock:
            inbox = self._idle.pop() if self._idle else None
        if inbox is None:
            inbox = SimpleQueue()
            threading.Thread(target=self._work, args=(inbox,), name=name, daemon=True).start()
        inbox.put(job)

    def close(self) -> None:
        with self._lock:
            self._max_idle = 0
            while self._idle:
                self._idle.pop().put(None)

    def _work(self, inbox: SimpleQueue[_Job | None]) -> None:
        stays = True
        while stays and (job := inbox.get()) is not None:
            deliver = job()
            # Become idle first, so that the caller's next job finds this thread.
            with self._lock:
                if stays := len(self._idle) < self._max_idle:
                    self._idle.append(inbox)
            deliver()
            # An idle thread must not keep a large result alive.
            del job, deliver


_SINGLE_USE: Final = _ThreadPool(max_idle=0)
_pool: ContextVar[_ThreadPool] = ContextVar("pool", default=_SINGLE_USE)


@contextmanager
def reusing() -> Iterator[None]:
    """Make `run` keep its threads for later calls. Start the event loop inside this block."""
    pool = _ThreadPool(_MAX_IDLE)
    token = _pool.set(pool)
    try:
        yield
    finally:
        _pool.reset(token)
        pool.close()


async def run(name: str, call: Callable[[], T], discard: Callable[[T], object] | None = None) -> T:
    """Run `call` in a daemon thread and return its result. If a thread has to be started, it is called `name`.

    If the caller is cancelled or the process exits, nothing waits for the thread. `asyncio.to_thread` is unsuitable for
    two reasons. Hung calls can occupy all its threads, and the process cannot exit while one of them is blocked.
    `discard` gets a result that arrives after the caller was cancelled.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def settle(result: T | None, error: BaseException | None) -> None:
        if future.done():
            if discard is not None and result is not None:
                discard(result)
        elif error is not None:
            future.set_exception(error)
        else:
            future.set_result(result)  # type: ignore[arg-type]

    def deliver(result: T | None, error: BaseException | None) -> None:
        # The event loop may have closed in the meantime, in which case the result is not needed.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(settle, result, error)

    def job() -> Callable[[], None]:
        try:
            return partial(deliver, call(), None)
        except Exception as error:
            return partial(deliver, None, error)

    _pool.get().submit(name, job)
    return await future
