"""Runs system calls that may hang, such as reads from a dead network disk, a driver or a FUSE file system.

Such a call blocks its thread in the kernel, possibly forever, and cannot be cancelled. All calls for one report
therefore run in a worker thread.

Each call has a "source", which is the file or mount that it reads. If a call hangs, the report lacks only the value
from this source. Later reports skip the source until the hung call returns.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Final, TypeVar

from vagus_runtime import threads

T = TypeVar("T")

# Seconds before a call counts as hung. A sleeping disk needs more time than this to spin up, so it counts as hung too.
# One report is then delayed by this timeout and lacks the disk's values.
_TIMEOUT_S: Final = 0.5


class _AbandonedError(Exception):
    """Ends a worker thread that was abandoned and replaced because it hung."""


class HangGuard:
    """Runs blocking calls in a thread and skips the sources that hang.

    `hanging` maps each hung source to the monotonic time at which its call started.
    """

    def __init__(self, timeout_s: float = _TIMEOUT_S) -> None:
        self.hanging: dict[str, float] = {}
        self._timeout_s = timeout_s
        self._lock = threading.Lock()
        # `_generation` is the number of the active worker thread. `_current_call` holds the source and the start time
        # of the call that this thread is making.
        self._generation = 0
        self._local = threading.local()
        self._current_call: tuple[str, float] | None = None

    async def run(self, collect: Callable[[], T]) -> T:
        """Run `collect` in a worker thread and return its result.

        `collect` must make its blocking calls through `HangGuard.call`. If a call hangs, `collect` starts again in a
        new thread and skips the hung source.
        """
        while True:
            self._generation += 1
            result = asyncio.ensure_future(threads.run("machine", partial(self._run_worker, self._generation, collect)))
            try:
                while not result.done() and not self._abandon_if_hung():
                    await asyncio.wait([result], timeout=self._timeout_s)
                if result.done():
                    return result.result()
            finally:
                result.cancel()

    def call(self, source: str, func: Callable[[], T]) -> T | None:
        """Return `func()`, or None if an earlier call for the same `source` is still hanging."""
        generation = getattr(self._local, "turn", None)
        with self._lock:
            if source in self.hanging:
                return None
            if generation == self._generation:
                self._current_call = (source, monotonic())
        try:
            return func()
        finally:
            with self._lock:
                if generation == self._generation:
                    self._current_call = None
                elif generation is not None:
                    self.hanging.pop(source, None)
                    raise _AbandonedError

    def _run_worker(self, generation: int, collect: Callable[[], T]) -> T:
        self._local.turn = generation
        return collect()

    def _abandon_if_hung(self) -> bool:
        """Abandon the worker thread if its current call hangs. Return whether the thread was abandoned.

        A slow thread that is not inside a call is kept, because the whole machine may just be slow.
        """
        with self._lock:
            if self._current_call is None or monotonic() - self._current_call[1] < self._timeout_s:
                return False
            source, since = self._current_call
            self.hanging[source] = since
            self._current_call = None
            self._generation += 1
            return True
