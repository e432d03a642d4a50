"""Runs system calls that may hang, such as reads from a dead network disk, a driver or a FUSE file system.

Such a call blocks its thread in the kernel, possibly forever, and cannot be cancelled. The calls for one report
therefore run in a worker thread. If one hangs, only its value is lost: that source is skipped until the call returns.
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

# Seconds before a call counts as hung. A disk that spins up takes longer, so it delays one report and is missing from
# that report.
_PATIENCE_S: Final = 0.5


class _GivenUpError(Exception):
    """Ends a worker thread that was abandoned and replaced because it hung."""


class Asker:
    """Runs blocking calls in a thread and skips the sources that hang.

    `hanging` maps each hung source to the monotonic time at which its call started.
    """

    def __init__(self, patience_s: float = _PATIENCE_S) -> None:
        self.hanging: dict[str, float] = {}
        self._patience_s = patience_s
        self._lock = threading.Lock()
        # `_turn` identifies the active worker thread, and `_asking` is the call that it is making now.
        self._turn = 0
        self._mine = threading.local()
        self._asking: tuple[str, float] | None = None

    async def run(self, questions: Callable[[], T]) -> T:
        """Run `questions` in a worker thread and return its result.

        `questions` must make its blocking calls through `ask`. If one hangs, `questions` is restarted without that
        source.
        """
        while True:
            self._turn += 1
            answers = asyncio.ensure_future(threads.run("machine", partial(self._take_turn, self._turn, questions)))
            try:
                while not answers.done() and not self._give_up():
                    await asyncio.wait([answers], timeout=self._patience_s)
                if answers.done():
                    return answers.result()
            finally:
                answers.cancel()

    def ask(self, what: str, question: Callable[[], T]) -> T | None:
        """Return `question()`, or None if an earlier call for the source `what` is still hanging."""
        turn = getattr(self._mine, "turn", None)
        with self._lock:
            if what in self.hanging:
                return None
            if turn == self._turn:
                self._asking = (what, monotonic())
        try:
            return question()
        finally:
            with self._lock:
                if turn == self._turn:
                    self._asking = None
                elif turn is not None:
                    self.hanging.pop(what, None)
                    raise _GivenUpError

    def _take_turn(self, turn: int, questions: Callable[[], T]) -> T:
        self._mine.turn = turn
        return questions()

    def _give_up(self) -> bool:
        """Abandon the worker thread if its current call hangs, and return whether it was abandoned.

        A thread that is between two calls is kept, because the whole machine may just be slow.
        """
        with self._lock:
            if self._asking is None or monotonic() - self._asking[1] < self._patience_s:
                return False
            what, since = self._asking
            self.hanging[what] = since
            self._asking = None
            self._turn += 1
            return True
